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
	group := &cobra.Command{Use: "ca", Short: "Manage the cluster's certificate authority (CA)"}
	group.AddCommand(a.rotateAuthorityCommand())
	return group
}

func (a *app) rotateAuthorityCommand() *cobra.Command {
	req := &overlaydv1.RotateAuthorityRequest{}
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the CA, the join tokens and the gossip keys while the cluster runs",
		Long: `rotate replaces the cluster's certificate authority, join tokens and gossip
keys. Use it if a backup or a manager's disk may have been exposed. Run it on a
manager. Traffic and cluster changes are not interrupted.

All nodes first trust the new CA, then get certificates from it, and finally
drop the old CA. overlayctl cluster status shows the current step and the nodes
that have not completed it. Make a new backup afterwards.

The rotation waits for unreachable nodes unless you pass --skip-unreachable,
which you can also do while it is in progress. A skipped node must run
overlayctl join with a new token. It keeps its endpoints.`,
		Example:           "  overlayctl cluster ca rotate",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.change(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				res, err := c.RotateAuthority(ctx, req)
				if connect.CodeOf(err) == connect.CodeUnimplemented {
					return errors.New("the daemon of this host runs an older release: upgrade it first, to 0.2.0 or later")
				}
				if err != nil {
					return err
				}
				return a.answer(res, "The CA is being replaced. `overlayctl cluster status` shows the progress. "+
					"Make a new backup afterwards.")
			})
		},
	}
	cmd.Flags().BoolVar(&req.SkipUnreachable, "skip-unreachable", false, "do not wait for unreachable nodes; they will have to rejoin")
	a.addOutput(cmd)
	return cmd
}

// authorityText formats the CA's digest and the progress of its rotation.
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
