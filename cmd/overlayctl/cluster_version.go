package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

func (a *app) clusterInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "inspect",
		Short:             "Show the cluster's version and settings, and the releases to which nodes can go back",
		Example:           "  overlayctl cluster inspect",
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return request(cmd, a, callTimeout, (*api.Client).GetClusterStatus, &overlaydv1.GetClusterStatusRequest{},
				orData(a, a.printCluster))
		},
	}
	a.addOutput(cmd)
	return cmd
}

func (a *app) printCluster(res *overlaydv1.GetClusterStatusResponse) error {
	p, r := &paragraph{}, res.GetStatus().GetRules()
	p.add("cluster", "%s", res.GetStatus().GetClusterId())
	p.add("cluster version", "%d", max(r.GetVersion(), 1)) // 0.1.0 reports none
	p.add("rollback", "%s", rollbackText(r))
	if encrypted := res.GetStatus().GetEncryptNetworks(); encrypted || a.terminal { // piped output must not gain lines unasked
		p.add("new networks", "%s", newNetworksText(encrypted))
	}
	return p.print(a.stdout, a.width)
}

// rollbackText names the releases to which nodes can go back.
func rollbackText(r *overlaydv1.Rules) string {
	switch {
	case r.GetFinishVersion() == 0:
		return "unknown: the daemon of this host is older than 0.5.0"
	case len(r.RollbackReleases) == 0:
		return "no earlier release is known to support this cluster"
	}
	return "nodes can go back to " + alternatives(r.RollbackReleases)
}

// previewFinish is the dry run of finish-upgrade.
func (a *app) previewFinish(res *overlaydv1.GetClusterStatusResponse) error {
	r := res.GetStatus().GetRules()
	if r.GetFinishVersion() == 0 {
		return errors.New("--dry-run needs 0.5.0 or later, and the daemon of this host runs an older release: upgrade it first")
	}
	result := &overlaydv1.FinishUpgradeResponse{Version: r.FinishVersion}
	if r.FinishVersion <= r.Version {
		return a.answer(result, "The cluster is at version %d already.", r.Version)
	}
	if err := a.warn([]string{clusterversion.Raise{From: r.Version, To: r.FinishVersion}.Planned()}); err != nil {
		return err
	}
	return a.answer(result, "The cluster would be at version %d, if all nodes answer and support it. Nothing was changed.", r.FinishVersion)
}

// clusterVersion returns the ID and the version of this host's cluster. They are zero without a daemon or a cluster.
func (a *app) clusterVersion(ctx context.Context) (id string, version uint32) {
	_ = a.ask(ctx, func(ctx context.Context, c *api.Client) error {
		res, err := c.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
		id, version = res.GetStatus().GetClusterId(), res.GetStatus().GetRules().GetVersion()
		return err
	})
	return id, version
}
