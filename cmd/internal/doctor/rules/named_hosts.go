package rules

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = register(host, namedHosts)

// namedHosts reports on the hosts that the user has named. tooWide judges the sizes of their paths.
func namedHosts(s *facts.Snapshot, r *report) {
	if len(s.Paths) == 0 && s.Daemon == nil {
		r.note("Left out: the paths to hosts that are not the remote of a tunnel. `overlayctl doctor HOST` measures one.")
	}
	for _, p := range s.Paths {
		switch {
		case p.NoRoute != "":
			r.add(cause.PeerNamedNoRoute.With(args{"host": p.Name, "error": p.NoRoute}), p.Address.String())
		case !p.Answers:
			r.add(cause.PeerNamedSilent.With(args{"host": p.Name}), p.Address.String())
		default:
			r.note("The path to %s carries %d bytes, and %s sends %d (measured with %s).",
				p.Name, p.Carries.Size, p.Route.Device, p.Route.MTU, p.Carries.Method)
		}
	}
}

// withNamedHosts restores the findings about named hosts that were merged into a cause. Scripts look for the check `peer`.
func withNamedHosts(merged []*overlaydv1.Finding, s *facts.Snapshot) []*overlaydv1.Finding {
	r := newReport(s)
	namedHosts(s, r)
	for _, f := range r.Findings {
		f.Node = s.Node
		if !slices.ContainsFunc(merged, func(o *overlaydv1.Finding) bool { return cause.Of(o).Key() == cause.Of(f).Key() }) {
			merged = append(merged, f)
		}
	}
	api.SortFindings(merged)
	return merged
}

// PathsLose reports whether packets to the hosts that the user has named are lost: on their paths, or by what all traffic of this
// host shares. Faults of other nodes, of containers and of the cluster do not count.
func PathsLose(s *facts.Snapshot) bool {
	named := *s
	named.Remotes = map[netip.Addr]*facts.Remote{}
	peers := map[string]bool{}
	for _, p := range s.Paths {
		if remote := s.Remotes[p.Address]; remote != nil {
			named.Remotes[p.Address] = remote
		}
		peers[peerAt(s.Daemon, p.Address).String()] = true
	}
	r := newReport(s)
	for _, apply := range []func(*facts.Snapshot, *report){kernelTables, snatRace, hairpin, tooWide, namedHosts, tunnelUnderlay} {
		apply(&named, r)
	}
	for _, symptom := range Observe(s).Symptoms {
		ofDaemon := cause.HasCheck(symptom.Finding, cause.NodeDown) || symptom.Kind == merge.Hung // HOST needs no daemon
		if peers[symptom.Address] && !ofDaemon {
			r.Findings = append(r.Findings, symptom.Finding)
		}
	}
	return slices.ContainsFunc(r.Findings, func(f *overlaydv1.Finding) bool { return f.Weight == api.WeightLoss })
}
