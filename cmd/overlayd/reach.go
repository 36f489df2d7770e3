package main

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/reach"
	"github.com/overlayd/overlayd/cmd/internal/apiserver/service"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

var _ service.ReachHost = clusterHost{}

func (h clusterHost) Reach() *reach.Follower { return h.reach }

func newReach(cfg *config.Config, cp *controlplane.Node, tun *late, log *slog.Logger) *reach.Follower {
	return reach.New(reach.Config{
		Cluster: cp, Paths: tun.Paths, Probes: !slices.Contains(cfg.Disable, vtep.FeaturePathProbes),
		File: filepath.Join(cfg.DataDir, "reach.json"), Log: log,
	})
}

// addReach records whether NAT or a filter keeps the managers from this node. A marked node needs no incoming connections.
func (m *member) addReach(ctx context.Context, d *facts.Daemon) {
	id, _ := m.cp.Self()
	if marked, _ := m.cp.Tables().BehindNAT(id); marked {
		return
	}
	r := m.cp.TestReach(ctx)
	if r.Callable != controlplane.CallableNo {
		return
	}
	if _, isOwn := link.HasAddress(r.Source); isOwn {
		d.Filtered = r.Source
	} else {
		d.NAT = r.Source
	}
}
