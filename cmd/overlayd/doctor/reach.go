package doctor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Silence says that a peer no longer answers path probes at any of its addresses; "" if that is not so.
func Silence(all []vtep.CandidateStatus) string {
	if !allAre(all, pathmtu.StateLost) {
		return ""
	}
	return "it does not answer path probes any more: is the host up, and is the UDP port of VXLAN open in the firewalls?"
}

func allAre(all []vtep.CandidateStatus, state pathmtu.State) bool {
	return len(all) > 0 && !slices.ContainsFunc(all, func(c vtep.CandidateStatus) bool { return c.State != state.String() })
}

// reach tells of peers to or from which nothing comes. Those of which the same is to be said are named together.
func (h *Host) reach(f *findings) {
	type kind struct{ weight, check, problem, effect, remedy string }
	peers := map[kind][]string{}
	var order []kind
	note := func(peer netip.Addr, k kind) {
		if peers[k] == nil {
			order = append(order, k)
		}
		peers[k] = append(peers[k], h.label(peer))
	}
	known := map[netip.Addr]*vtep.PeerStatus{} // the paths have nodes too with which this host shares no network
	for i := range h.Peers {
		known[h.Peers[i].Address] = &h.Peers[i]
	}
	for i := range h.Paths {
		p := &h.Paths[i]
		s := known[p.Peer]
		if s == nil {
			s = new(vtep.PeerStatus)
		}
		if s.Filtered {
			problem, remedy, _ := strings.Cut(s.Problem, ": ")
			note(p.Peer, kind{api.WeightLoss, "rp_filter", problem, cutOff, remedy})
			continue
		}
		// Whoever has never been heard may be closed off from the start.
		never := s.Heard.IsZero() && p.Settled && allAre(p.Candidates, pathmtu.StateUnanswered)
		problem := cmp.Or(s.Problem, Silence(p.Candidates))
		switch node, inCluster := h.Nodes[p.Peer]; {
		case node.Down: // that is said of the cluster
		case node.Alive && (never || Silence(p.Candidates) != "") && node.OtherPort != 0 && node.OtherPort != h.VTEP.Port:
			note(p.Peer, kind{
				api.WeightLoss, "vxlan_port", fmt.Sprintf("nothing comes from there: the node joined with UDP port %d for VXLAN, and this host uses %d", node.OtherPort, h.VTEP.Port), cutOff,
				"set underlay.port to the cluster's port on the host that differs, and restart overlayd there",
			})
		case node.Alive && (never || Silence(p.Candidates) != ""):
			note(p.Peer, kind{
				api.WeightLoss, "vxlan_port", fmt.Sprintf("UDP port %d is closed: nothing comes from there, though the node answers on other ports", h.VTEP.Port), cutOff,
				fmt.Sprintf("open UDP port %d between the hosts, for any source port, in their firewalls and in the security groups of a cloud; where a network keeps it for itself, state another underlay.port on all hosts", h.VTEP.Port),
			})
		case problem != "":
			note(p.Peer, kind{api.WeightLoss, "peer", problem, cutOff, "see `overlayctl peers`"})
		case !inCluster && s.Heard.IsZero() && p.Sent > 0:
			note(p.Peer, kind{
				api.WeightRisk, "peer_silent", "packets were sent there, and nothing has ever come back", "stations behind it may not be reached",
				fmt.Sprintf("see whether it runs, whether it has this host among its peers, and whether UDP port %d is open between them", h.VTEP.Port),
			})
		}
	}
	for _, k := range order {
		f.add(k.weight, k.check, list(peers[k])+": "+k.problem, k.effect, k.remedy)
	}
	for i := range h.Paths {
		h.detour(f, &h.Paths[i])
	}
}

// cutOff is what it does that nothing comes from a peer.
const cutOff = "containers on this host and there do not reach each other"

// detour tells of a peer on the same subnet that is reached by way of a router.
func (h *Host) detour(f *findings, p *vtep.PathStatus) {
	if h.Neighbor == nil || p.Problem != "" || !p.Remote.IsValid() || h.Neighbor(p.Remote) {
		return
	}
	for _, c := range p.Candidates {
		if c.Chosen || c.State != pathmtu.StateLost.String() && c.State != pathmtu.StateUnanswered.String() || !h.Neighbor(c.Remote) {
			continue
		}
		f.add(api.WeightNotice, "detour",
			fmt.Sprintf("%s is on the subnet of this host, but does not answer there, at %v: packets go to its address %v, by way of a router", h.label(p.Peer), c.Remote, p.Remote),
			"traffic between these hosts is slower, and fails with the router",
			fmt.Sprintf("open UDP port %d between %v and %v, such as in the security group of the subnet", h.VTEP.Port, c.Local, c.Remote))
		return
	}
}

// tests tells what became of the test packets.
func (h *Host) tests(f *findings) {
	for i := range h.Paths {
		p := &h.Paths[i]
		came := func(shape probe.Shape, full bool) (any, asked bool, size int) {
			for _, r := range p.Tests {
				if r.Shape == shape && r.Full == full && r.Size <= int(p.PathMTU) {
					return r.Back > 0, true, r.Size
				}
			}
			return false, false, 0
		}
		small, _, _ := came(probe.ShapePlain, false)
		vxlan, askedVXLAN, _ := came(probe.ShapeVXLAN, false)
		full, askedFull, size := came(probe.ShapePlain, true)
		large, askedLarge, _ := came(probe.ShapeVXLAN, true)
		switch {
		case !small:
		case askedVXLAN && !vxlan:
			f.add(api.WeightLoss, "vxlan_eaten", fmt.Sprintf("%s: datagrams to UDP port %d come back from there, but not those that hold VXLAN", h.label(p.Peer), h.VTEP.Port), cutOff,
				"something on the way takes VXLAN for its own: have it pass there, or state another underlay.port on all hosts")
		case askedFull && askedLarge && full && !large:
			f.add(api.WeightLoss, "vxlan_eaten", fmt.Sprintf("%s: VXLAN of %d bytes does not come back from there, though other datagrams of that size do", h.label(p.Peer), size),
				"large transfers between containers on this host and there hang", "look for a device on the way that counts the headers of VXLAN, and raise its MTU")
		case askedFull && !full:
			f.add(api.WeightNotice, "path_back", fmt.Sprintf("%s: packets of %d bytes get there, but do not come back", h.label(p.Peer), size),
				"overlayd there sends smaller ones", "see `overlayctl mtu` on that host")
		}
	}
}

// sizes tells of paths that are narrower than their devices.
func (h *Host) sizes(f *findings) {
	for i := range h.Paths {
		p := &h.Paths[i]
		at := slices.IndexFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.Chosen && c.State == pathmtu.StateReachable.String() })
		if p.Problem != "" || at < 0 || !p.Settled || p.Learned != vtep.LearnedProbe || int(p.PathMTU) >= int(p.UnderlayMTU) {
			continue
		}
		to := cmp.Or(p.Remote, p.Peer)
		route := fmt.Sprintf("`ip route replace %v ... mtu %d`", netip.PrefixFrom(to, to.BitLen()), p.PathMTU)
		if p.Candidates[at].Untold {
			f.add(api.WeightRisk, "icmp_filtered",
				fmt.Sprintf("the path to %s carries packets of %d bytes, of the %d that %s sends, and no router says so: ICMP is filtered", h.label(p.Peer), p.PathMTU, p.UnderlayMTU, p.Device),
				"overlayd sends smaller packets, but large transfers of other programs between these hosts hang",
				"let ICMP type 3 (ICMPv6 type 2) pass in the firewalls on the way, or state the size in the route: "+route)
			continue
		}
		f.add(api.WeightNotice, "path_narrow",
			fmt.Sprintf("the path to %s carries packets of %d bytes, of the %d that %s sends", h.label(p.Peer), p.PathMTU, p.UnderlayMTU, p.Device),
			"overlayd sends smaller packets, and networks have a smaller MTU",
			"nothing has to be done; if all of the path should carry more, raise the MTU of its narrowest link")
	}
}
