package rules

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = register(tunnels, nodeSubnet)

// podBridge returns the site to which other nodes route through a tunnel, as with Flannel. It reports false if there is none.
func podBridge(s *facts.Snapshot, t *facts.Link) (facts.Site, bool) {
	if t.Master != 0 || !t.Address().IsSingleIP() {
		return facts.Site{}, false
	}
	var candidates []facts.Site
	for _, site := range s.Host.Sites() {
		if site.Subnet.Contains(t.Address().Addr()) {
			return site, true
		}
		if site.Device == "cni0" && site.Occupied && site.Six() == t.Address().Addr().Is6() {
			candidates = append(candidates, site)
		}
	}
	return cmp.Or(candidates...), len(candidates) > 0
}

// nodeSubnet compares the subnet of this node's containers with the one that Flannel announces, and with those of its neighbours.
func nodeSubnet(s *facts.Snapshot, r *report) {
	for _, t := range s.Host.Tunnels() {
		site, ok := podBridge(s, t)
		if !ok || !strings.HasPrefix(t.Name, "flannel") || s.Host.Changing {
			continue
		}
		a := args{"bridge": site.Device, "subnet": site.Subnet, "tunnel": t.Name, "address": t.Address().Addr()}
		if !slices.ContainsFunc(t.Addresses, func(p netip.Prefix) bool { return site.Subnet.Contains(p.Addr()) }) {
			r.add(cause.NodeSubnet.With(a))
			continue
		}
		vteps := s.Host.VTEPs(t.Index)
		for _, e := range s.Host.Neighbors {
			if e.Link == t.Index && e.Static() && site.Subnet.Contains(e.Address) && vteps[e.MAC].IsValid() {
				r.add(cause.NodeSubnetShared.With(a).With(args{"other": vteps[e.MAC]}))
			}
		}
	}
}

// compareClaims adds to a host's report where its tunnels disagree with the snapshot of another host.
func compareClaims(s, other *facts.Snapshot, r *report) {
	for _, t := range s.Host.Tunnels() {
		theirs := other.Host.Named(t.Name)
		if theirs == nil || theirs.VXLAN == nil || sameHost(s, other) {
			continue
		}
		site, ok := podBridge(s, t)
		theirSite, _ := podBridge(other, theirs)
		if ok && site.Subnet.Overlaps(theirSite.Subnet) {
			if !r.has(cause.NodeSubnet) {
				r.add(cause.NodeSubnetShared.With(args{"bridge": site.Device, "subnet": site.Subnet, "other": other.Node}))
			}
			continue
		}
		found, vtep := tunnelMismatch(s, other, t, theirs)
		if !found.Found() {
			continue
		}
		r.Findings = slices.DeleteFunc(r.Findings, func(f *overlaydv1.Finding) bool {
			return cause.Of(f).ID == cause.TunnelSilent && cause.Of(f).OnlyPeer() == vtep
		})
		r.add(found.With(args{"tunnel": t.Name, "node": other.Node}), vtep.String())
	}
}

// sameHost reports whether two snapshots are of one host at different times.
func sameHost(a, b *facts.Snapshot) bool {
	uplink, _ := a.Host.Uplink()
	ours, theirs := a.Host.Named(uplink), b.Host.Named(uplink)
	if ours == nil || theirs == nil {
		return a.Node == b.Node
	}
	return ours.MAC == theirs.MAC && ours.Address() == theirs.Address()
}

// tunnelMismatch compares the entries for another host with that host's own device, if pings through the tunnel get no answer.
func tunnelMismatch(s, other *facts.Snapshot, t, theirs *facts.Link) (_ cause.Cause, vtep netip.Addr) {
	e := s.Host.Neighbor(t.Index, theirs.Address().Addr())
	if e == nil {
		return cause.Cause{}, vtep
	}
	vtep = s.Host.VTEPs(t.Index)[e.MAC]
	silent := slices.ContainsFunc(s.Tunnels, func(x facts.TunnelTest) bool {
		return x.Namespace == s.Host.Inode && x.Link == t.Index && x.Remote == vtep && !x.Answered
	})
	ours, far := t.VXLAN, theirs.VXLAN
	behindNAT := s.Remotes[vtep] != nil && s.Remotes[vtep].Answers
	switch {
	case !silent:
	case ours.VNI != far.VNI || ours.Port != far.Port:
		return cause.TunnelMismatch.With(args{"vni": ours.VNI, "port": ours.Port, "their_vni": far.VNI, "their_port": far.Port}), vtep
	case e.MAC != theirs.MAC:
		return cause.TunnelMismatchMAC.With(args{"address": e.Address, "mac": e.MAC, "their_mac": theirs.MAC}), vtep
	case other.Host.Owner(vtep) == nil && !behindNAT:
		return cause.TunnelMismatchVTEP.With(args{"address": e.Address, "vtep": vtep}), vtep
	}
	return cause.Cause{}, vtep
}
