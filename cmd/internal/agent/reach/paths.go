package reach

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

func answers(c vtep.CandidateStatus) bool { return c.State == pathmtu.StateReachable.String() }

func answersDirectly(c vtep.CandidateStatus) bool {
	return answers(c) && !c.Relay.IsValid() && c.Origin != pathmtu.OriginTLS.String()
}

// reaches reports whether one of the nodes has a candidate that passes.
func reaches(paths []vtep.PathStatus, nodes []*statev1.Node, passes func(vtep.CandidateStatus) bool) bool {
	wanted := map[netip.Addr]bool{}
	for _, n := range nodes {
		wanted[state.Identity(n)] = true
	}
	return slices.ContainsFunc(paths, func(p vtep.PathStatus) bool { return wanted[p.Peer] && slices.ContainsFunc(p.Candidates, passes) })
}

// PathPasses reports whether another node answers this host's path probes, in any way.
func (f *Follower) PathPasses() bool {
	return reaches(f.cfg.Paths(), f.cfg.Cluster.Tables().Nodes(), answers)
}

// Probes reports whether this host sends path probes.
func (f *Follower) Probes() bool { return f.cfg.Probes }

func (f *Follower) hasDirectPath() bool {
	return reaches(f.cfg.Paths(), f.cfg.Cluster.Tables().Managers(), answersDirectly)
}
