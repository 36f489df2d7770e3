package rules

import (
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
)

var _ = register(daemon, withDaemon(networks))

// networks reports networks that differ from their configuration or have MTU problems.
func networks(_ *facts.Snapshot, d *facts.Daemon, r *report) {
	for _, n := range d.Networks {
		if n.Problem != "" {
			changedNetwork(n, r)
		}
		if n.MTU > 0 && !n.MTU.CarriesIPv6() {
			r.add(cause.MTUSmall.With(args{"network": n.Name, "mtu": int(n.MTU)})).Network = n.Name
		}
		if !n.MTUDerived {
			fixedMTU(d, n, r)
		}
	}
}

// fixedMTU reports each working path that is too narrow for the configured MTU of a network.
func fixedMTU(d *facts.Daemon, n facts.DaemonNetwork, r *report) {
	for _, p := range d.Paths {
		room := p.Fitting(n.Sealed)
		if p.Problem == "" && p.OverlayMTU > 0 && room < n.MTU && slices.Contains(p.Networks, n.Name) {
			found := cause.MTUFixed.With(args{"network": n.Name, "mtu": int(n.MTU), "peer": label(d, p.Peer), "size": int(room)})
			r.add(found).Network = n.Name
		}
	}
}

// changedNetwork reports what the VTEP cannot repair. The inspection of containers may have found the same fault, and knows the
// container's name. It is the same if one command fixes both, and the VTEP lists no second fault.
func changedNetwork(n facts.DaemonNetwork, r *report) {
	single := !strings.Contains(n.Problem, "; ")
	for _, f := range r.Findings {
		command := cause.Of(f).Command()
		if single && command != "" && strings.Contains(n.Problem, command) {
			f.Weight, f.Check = api.WeightLoss, string(cause.Network.Check())
			return
		}
	}
	r.add(cause.Network.With(args{"network": n.Name, "problem": n.Problem})).Network = n.Name
}
