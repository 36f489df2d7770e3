package trace

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

func (r role) String() string {
	return map[role]string{
		request:   "it",
		reply:     "the reply",
		handshake: "the last packet of the handshake",
		question:  "the neighbour request",
		answer:    "the neighbour's answer",
	}[r]
}

func (t *Track) newScene(p *Place, r role, of packet) *scene {
	s := &scene{place: p, what: r.String(), role: r, packet: of, flow: of.handled(), traced: t.observer.drops != nil}
	if of.Protocol == protoNeighbor && of.Dst.Addr().Is4() {
		s.what = map[role]string{question: "the ARP request", answer: "the answer to the ARP request"}[r]
	}
	if of.outer.valid() {
		s.what, s.tunnels = "the encapsulated packet", t.observer.tunnels(of.vni)
		if r != request {
			s.what = strings.Replace(t.newScene(p, r, packet{Flow: of.Flow}).what, "the ", "the encapsulated ", 1)
		}
	}
	return s
}

func (t *Track) dropOf(p *Place, r role, f Flow) *kerneldrops.Drop {
	return t.dropIn(p, func(d kerneldrops.Drop) bool { return t.isOf(d, r, f) })
}

// outerDrop returns the drop of a tunnel's packet. Its source port may be unknown.
func (t *Track) outerDrop(p *Place, f Flow) *kerneldrops.Drop {
	return t.dropIn(p, func(d kerneldrops.Drop) bool {
		sameTarget := d.Protocol == f.Protocol && d.Destination == f.Dst.Addr() && d.Port == f.Dst.Port()
		// A Drop has only the last source port of its packets.
		sameSource := d.Source == f.Src.Addr() && (d.SourcePort == f.Src.Port() || d.Count > 1)
		return sameTarget && (f.Src.Port() == 0 || sameSource)
	})
}

// surveyStart examines the place of a packet that was never seen on a device.
func (t *Track) surveyStart(p *Place, r role, f Flow, failed error) *scene {
	s := t.newScene(p, r, packet{Flow: f})
	s.failed, s.drop = failed, t.dropOf(p, r, f)
	p.in(func() { s.readStack(nil, netip.AddrPort{}) })
	return s
}

// survey examines the place at which a leg ends.
func (t *Track) survey(l leg) *scene {
	last := l.last()
	d := last.device
	s := t.newScene(d.place, last.role, last.packet)
	s.seen, s.drop = last, t.dropOf(d.place, last.role, last.Flow)
	ofFloodedCopy := s.because("OTHERHOST") && (last.addressed || last.out || d.bridge != nil)
	if ofFloodedCopy {
		s.drop = nil
	}
	switch {
	case !last.out && last.outer.valid():
		t.surveyReceivedDatagram(s)
	case !last.out:
		t.surveyReceived(s)
	// In the other cases, the packet was last seen as a device sent it.
	case d.VXLAN != nil:
		s.place.in(func() { s.readTunnel(d) })
		return t.surveyTunnel(s)
	case last.outer.valid():
		s.drop = t.outerDrop(d.place, last.outer)
	case d.Kind == "bridge":
		s.place.in(func() { s.readBridge(d, l.entryPort(d)) })
	case d.peer != nil:
		s.drop = cmp.Or(s.drop, t.dropOf(d.peer.place, last.role, last.Flow))
	}
	ofOtherAttempt := last.leaves() && s.drop != nil && s.drop.Device != d.Index
	if ofOtherAttempt {
		s.drop = nil
	}
	return s
}

// entryPort returns the port by which the packet last entered a bridge, or nil.
func (l leg) entryPort(bridge *device) *device {
	for _, s := range slices.Backward(l) {
		if !s.out && s.device.bridge == bridge {
			return s.device
		}
	}
	return nil
}

// surveyReceivedDatagram examines a packet that came in encapsulated, and was not seen again. Its VXLAN device may be in another
// namespace, so the drop may be there too, with either the outer or the inner headers.
func (t *Track) surveyReceivedDatagram(s *scene) {
	last, d := s.seen, s.seen.device
	innerDrop := s.drop
	s.drop = t.outerDrop(d.place, last.outer)
	s.place.in(func() { s.readStack(cmp.Or(d.bridge, d), netip.AddrPort{}) })
	isVXLAN := func(d *device) bool { return d.VXLAN != nil }
	for _, p := range t.observer.places {
		if p == d.place || slices.ContainsFunc(p.sorted(), isVXLAN) {
			s.drop = cmp.Or(s.drop, t.outerDrop(p, last.outer), innerDrop, t.dropOf(p, last.role, last.Flow))
		}
	}
}

// surveyReceived examines the IP stack or the bridge that has received a packet without encapsulation.
func (t *Track) surveyReceived(s *scene) {
	last, d := s.seen, s.seen.device
	// Conntrack sends a reply to the source that the request had when it reached this place.
	var client netip.AddrPort
	asked := t.requests().first(func(o *sighting) bool { return o.device.place == d.place })
	if asked != nil && last.role == reply && !t.hasResent(d.place) {
		client = asked.Src
	}
	s.place.in(func() {
		if d.bridge == nil {
			s.readStack(d, client)
			return
		}
		if last.dstMAC == d.bridge.mac {
			s.readStack(d.bridge, client)
			s.bridgeAfterDNAT(d.bridge)
		}
		s.readBridge(d.bridge, d)
	})
}

// bridgeAfterDNAT follows br_netfilter: if DNAT leads a packet back to its bridge, it is bridged and not routed. The scene then gets
// the translated frame, and no stack.
func (s *scene) bridgeAfterDNAT(bridge *device) {
	k := s.stack
	translatedToBridge := k.after != s.flow && k.route.out == bridge
	if !translatedToBridge || s.because("NETFILTER_DROP") {
		return
	}
	n := neighbor(bridge, k.nextHop())
	if n == nil || len(n.HardwareAddr) != len(s.packet.dstMAC) || k.unresolved {
		return
	}
	s.stack = nil
	s.packet.dstMAC, s.packet.Flow = addr.MAC(n.HardwareAddr), k.after
}

// surveyTunnel goes on from a VXLAN device to the namespace of its socket, if the device has a remote for the frame.
func (t *Track) surveyTunnel(inner *scene) *scene {
	if inner.tunnel == nil || len(inner.tunnel.remotes) == 0 || inner.inTunnel() != nil {
		return inner
	}
	d, p := inner.tunnel.device, inner.packet
	underlay := d.place
	if d.LinkNamespace >= 0 {
		underlay = t.observer.places[0]
	}
	p.vni = uint32(d.VXLAN.VxlanId)
	p.outer = Flow{
		Protocol: header.ProtoUDP,
		Src:      netip.AddrPortFrom(scan.Address(d.VXLAN.SrcAddr), 0),
		Dst:      netip.AddrPortFrom(inner.tunnel.remotes[0], uint16(d.VXLAN.Port)),
	}
	s := t.newScene(underlay, inner.role, p)
	// Until it is routed out, the datagram belongs to the VXLAN device and its namespace.
	s.drop = cmp.Or(t.outerDrop(underlay, p.outer), t.outerDrop(d.place, p.outer))
	if s.drop != nil {
		s.flow.Src = netip.AddrPortFrom(s.drop.Source, s.drop.SourcePort)
	}
	s.place.in(func() { s.readStack(nil, netip.AddrPort{}) })
	s.drop, s.via = cmp.Or(s.drop, inner.drop), d
	return s
}
