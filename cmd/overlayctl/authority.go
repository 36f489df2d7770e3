package main

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) clusterCACommand() *cobra.Command {
	group := &cobra.Command{Use: "ca", Short: "The certificate authority of the cluster"}
	group.AddCommand(a.rotateAuthorityCommand())
	return group
}

func (a *app) rotateAuthorityCommand() *cobra.Command {
	req := &overlaydv1.RotateAuthorityRequest{}
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the CA, the join tokens and the gossip keys while the cluster runs",
		Long: `rotate replaces the certificate authority of the cluster, its join tokens and
the keys of the gossip. Use it when somebody may have a backup or the disk of a
manager. Run it on a manager. Traffic and changes go on.

First all nodes learn to trust the new CA, then they get certificates of it,
then they forget the old one. overlayctl cluster status shows the step and the
nodes that have not taken it. Make a new backup afterwards.

The replacement waits for nodes that cannot be reached. With --skip-unreachable,
which you can also add while it is under way, it goes on without them. Such a
node comes back with its endpoints by overlayctl join and a new token.`,
		Example:           "  overlayctl cluster ca rotate",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.RotateAuthority(ctx, req)
				if connect.CodeOf(err) == connect.CodeUnimplemented {
					return errors.New("the daemon of this host is of an older release: upgrade it first")
				}
				if err != nil {
					return err
				}
				return a.answer(res, "The CA is being replaced. `overlayctl cluster status` shows how far that is. Make a new backup afterwards.")
			})
		},
	}
	cmd.Flags().BoolVar(&req.SkipUnreachable, "skip-unreachable", false, "do not wait for nodes that cannot be reached: they have to join again")
	a.addOutput(cmd)
	return cmd
}

// authorityText names the CA, and says how far its replacement is.
func authorityText(ca *overlaydv1.Authority) string {
	text := fmt.Sprintf("%.16s", ca.GetDigest())
	switch ca.GetStep() {
	case "":
		return text
	case "trust":
		text += ", is being replaced; step 1 of 2: nodes learn to trust the new one"
	default:
		text += ", is being replaced; step 2 of 2: nodes get certificates of the new one"
	}
	if w := ca.GetWaiting(); len(w) > 0 {
		text += "; waits for " + listUpTo(10, w)
	}
	return text
}
