package rules

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(tunnels, tunnelUnderlay)

// tunnelUnderlay reports the remotes that another program's VXLAN does not reach. It names a cause on this host if there is one,
// and otherwise what the probes have shown.
func tunnelUnderlay(s *facts.Snapshot, r *report) {
	own := newLocal(s)
	for a, remote := range s.Remotes {
		own.peers = append(own.peers, underlayPeer{ends: ends{remote.Route.Src, a, remote.Route.Device}})
	}
	slices.SortFunc(own.peers, func(a, b underlayPeer) int { return a.Remote.Compare(b.Remote) })
	var broken groups[tunnelPath]
	for _, p := range unprovenPaths(s) {
		found := remoteFault(own, p.tunnel, p.remote, p.silent)
		if found.ID == cause.TunnelSilent && r.explained(cause.TunnelSilent, tunnelCauses...) {
			continue
		}
		broken.add(found, p)
	}
	for found, paths := range broken.all {
		reportPaths(s, r, *found, paths)
	}
}

// tunnelPath is the path from a VXLAN device to one of its remotes.
type tunnelPath struct {
	tunnel
	remote netip.Addr
	silent bool // pings through the tunnel got no reply; false = none were sent
}

// unprovenPaths returns the paths of working devices over which no ping has been answered.
func unprovenPaths(s *facts.Snapshot) (paths []tunnelPath) {
	type key struct {
		namespace uint64
		link      int
		remote    netip.Addr
	}
	tests := map[key]facts.TunnelTest{}
	for _, t := range s.Tunnels {
		tests[key{t.Namespace, t.Link, t.Remote}] = t
	}
	for _, t := range allTunnels(s) {
		lostAddress := t.VXLAN.Local.IsGlobalUnicast() && s.Host.Owner(t.VXLAN.Local) == nil
		if !t.Up || t.Blocked || lostAddress { // tunnelDevice reports these
			continue
		}
		for _, remote := range t.in.Remotes(t.Index) {
			test, tested := tests[key{t.in.Inode, t.Index, remote}]
			if s.Remotes[remote] != nil && !test.Answered {
				paths = append(paths, tunnelPath{tunnel: t, remote: remote, silent: tested})
			}
		}
	}
	return paths
}

// reportPaths adds one finding for the paths that share a cause. It is only a risk if all belong to an unused ingress network, and the
// host has networks of overlayd.
func reportPaths(s *facts.Snapshot, r *report, found cause.Cause, paths []tunnelPath) {
	var remotes []netip.Addr
	var users []string
	used := false
	for _, p := range paths {
		remotes, users = append(remotes, p.remote), append(users, p.String())
		used = used || !p.VXLAN.Swarm || !unusedIngress(s, p.in)
	}
	slices.SortFunc(remotes, netip.Addr.Compare)
	remotes, users = slices.Compact(remotes), slices.Compact(users)
	found = found.With(args{"peers": list(remotes), "tunnel": printable.List(users)})
	// Without overlayd's networks, the Swarm's next service needs this path.
	onOverlayd := s.Daemon != nil && len(s.Daemon.Networks) > 0
	r.add(found, append(texts(remotes), users...)...).Weight = severity(used || !onOverlayd)
}

// tunnelCauses are the findings of earlier rules that also stop test packets.
var tunnelCauses = []cause.Checker{
	cause.Hairpin,
	cause.RouteDiverted,
	cause.NodeSubnet,
	cause.TunnelRoute,
	cause.TunnelMAC,
	cause.TunnelDetached,
	cause.Check(hostfacts.AddressShared),
	cause.Check(hostfacts.ConntrackDropped),
	cause.Check(hostfacts.NeighborsDropped),
}

// remoteFault returns the first cause that keeps a tunnel from a remote. silent says that pings through the tunnel got no reply.
func remoteFault(own *local, t tunnel, a netip.Addr, silent bool) cause.Cause {
	remote, port := own.Remotes[a], t.VXLAN.Port
	e := ends{cmp.Or(remote.Route.Src, t.VXLAN.Local), a, remote.Route.Device}
	if found := own.closed(cause.VXLANPortFirewall, e, vxlanService(port)); found.Found() {
		return found
	}
	if found := own.ipsec(e, port); found.Found() {
		return found
	}
	if remote.NoRoute != "" && !e.Local.IsValid() {
		return cause.Underlay.With(nil)
	}
	unreachable := !remote.Answers && (silent || !remote.HopSilent)
	if found := own.route(e, []netip.Addr{e.Local}); found.Found() && unreachable {
		return found
	}
	switch hop := own.Host.Neighbor(remote.Route.Index, a); {
	case slices.Contains(remote.Refused, port):
		return cause.VXLANPortRefused.With(args{"port": port})
	case !remote.Answers && hop != nil && hop.Unresolved():
		return cause.TunnelRemoteUnresolved.With(t.owner())
	case silent && !remote.Answers:
		return cause.TunnelRemote.With(t.owner())
	case silent && remote.ByRule:
		return own.routedByRule(e, port)
	case silent:
		return cause.TunnelSilent.With(args{"vni": t.VXLAN.VNI, "port": port})
	}
	return cause.Cause{}
}

// silentTunnelsExplained removes the findings that point to another host, if that host's own snapshot has a loss with a cause.
func silentTunnelsExplained(snapshots []*facts.Snapshot, reports []*peerv1.Report) {
	isLossWithCause := func(f *overlaydv1.Finding) bool {
		return f.Weight == api.WeightLoss && !cause.HasCheck(f, cause.TunnelSilent)
	}
	var atFault []netip.Addr
	for i, r := range reports {
		if slices.ContainsFunc(r.Findings, isLossWithCause) {
			for _, remote := range snapshots[i].Remotes {
				atFault = append(atFault, remote.Route.Src)
			}
		}
	}
	for _, r := range reports {
		r.Findings = slices.DeleteFunc(r.Findings, func(f *overlaydv1.Finding) bool {
			peer := cause.Of(f).OnlyPeer() // the finding stays if it lists more hosts
			return cause.HasCheck(f, cause.TunnelSilent) && peer.IsValid() && slices.Contains(atFault, peer)
		})
	}
}
