package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) clusterLocateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "locate HOST[:PORT]...",
		Short: "Tell this node where its cluster is now",
		Long: `locate gives this node the new addresses of other nodes. Use it when the hosts
have changed their addresses at the same time, and do not find each other.

Give the addresses of the managers, and run it on each node that is cut off. It
needs no token and no quorum, because the nodes check each other's certificates.
PORT is the control port, and by default that of this node. The node keeps each
HOST that answers, and resolves it again whenever it loses its managers.

The command fails if no node of this cluster answers.`,
		Example: "  overlayctl cluster locate 192.0.2.101",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("cluster locate needs the address of a manager, as in 192.0.2.101")
			}
			return nil
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.Locate(ctx, &overlaydv1.LocateRequest{Remotes: args})
				if connect.CodeOf(err) == connect.CodeUnimplemented && !connect.IsWireError(err) {
					return errors.New("the daemon of this host runs an older release: upgrade it first, to 0.5.0 or later")
				}
				if err != nil {
					return err
				}
				return a.answer(res, "%s", locatedText(res))
			})
		},
	}
	a.addOutput(cmd)
	return cmd
}

func locatedText(res *overlaydv1.LocateResponse) string {
	var text strings.Builder
	for _, l := range res.Locations {
		if l.Problem == "" {
			fmt.Fprintf(&text, "%s answers at %s.\n", l.Node, l.Remote)
		} else {
			fmt.Fprintf(&text, "No other node was found at %s: %s.\n", l.Remote, l.Problem)
		}
	}
	if res.Quorum {
		return text.String() + "This node reaches its cluster."
	}
	return text.String() + "No leader answers yet. Run this on the managers too, with the addresses of the other managers."
}
