package trace

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/doctor/kerneldrops"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

func (r role) String() string {
	return map[role]string{request: "it", reply: "the reply", handshake: "the last packet of the handshake", question: "the neighbour request", answer: "the neighbour's answer"}[r]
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

// in reads the kernel in the scene's place. A namespace that has gone leaves the scene empty.
func (s *scene) in(read func()) *scene {
	_ = s.place.ns.Do(func() error { read(); return nil })
	return s
}

func (t *Track) dropOf(p *Place, r role, f Flow) *kerneldrops.Drop {
	return t.dropIn(p, func(d kerneldrops.Drop) bool { return t.isOf(d, r, f) })
}

// outerDrop returns the drop of a tunnel's packet. Its source port may be unknown.
func (t *Track) outerDrop(p *Place, f Flow) *kerneldrops.Drop {
	return t.dropIn(p, func(d kerneldrops.Drop) bool {
		return d.Protocol == f.Protocol && d.Destination == f.Dst.Addr() && d.Port == f.Dst.Port() &&
			(f.Src.Port() == 0 || d.Source == f.Src.Addr() && (d.SourcePort == f.Src.Port() || d.Count > 1))
	})
}

// surveyStart examines the place of a packet that was never seen on a device.
func (t *Track) surveyStart(p *Place, r role, f Flow, failed error) *scene {
	s := t.newScene(p, r, packet{Flow: f})
	s.failed, s.drop = failed, t.dropOf(p, r, f)
	return s.in(func() { s.readStack(nil, netip.AddrPort{}) })
}

// survey examines the place at which a leg ends.
func (t *Track) survey(l leg) *scene {
	last := l.last()
	d := last.device
	s := t.newScene(d.place, last.role, last.packet)
	s.seen, s.drop = last, t.dropOf(d.place, last.role, last.Flow)
	if s.because("OTHERHOST") && (last.addressed || last.out || d.bridge != nil) { // of a flooded copy
		s.drop = nil
	}
	var port *device // by which it entered the bridge
	for _, o := range l {
		if !o.out && o.device.bridge != nil && o.device.bridge == cmp.Or(d.bridge, d) {
			port = o.device
		}
	}
	var client netip.AddrPort
	asked := t.requests().first(func(o *sighting) bool { return o.device.place == d.place })
	if asked != nil && last.role == reply && !t.relays(d.place) {
		client = asked.Src
	}
	switch {
	case last.outer.valid() && (!last.out || d.vxlan == nil):
		inner := s.drop
		s.drop = t.outerDrop(d.place, last.outer)
		if !last.out {
			s.in(func() { s.readStack(cmp.Or(d.bridge, d), netip.AddrPort{}) })
		}
		for _, p := range t.observer.places { // the VXLAN device may be in another namespace
			if !last.out && (p == d.place || slices.ContainsFunc(p.sorted(), func(d *device) bool { return d.vxlan != nil })) {
				s.drop = cmp.Or(s.drop, t.outerDrop(p, last.outer), inner, t.dropOf(p, last.role, last.Flow))
			}
		}
	case last.out && d.vxlan != nil:
		return t.surveyTunnel(s.in(func() { s.readTunnel(d) }))
	case last.out && d.kind == "bridge":
		s.in(func() { s.readBridge(d, port) })
	case last.out && d.peer != nil:
		s.drop = cmp.Or(s.drop, t.dropOf(d.peer.place, last.role, last.Flow))
	case last.out:
	case d.bridge != nil && last.dstMAC != d.bridge.mac:
		s.in(func() { s.readBridge(d.bridge, d) })
	case d.bridge != nil:
		s.in(func() {
			s.readStack(d.bridge, client)
			if k := s.stack; k.route.out == d.bridge && k.after != s.flow && !s.because("NETFILTER_DROP") { // br_netfilter bridges it after DNAT
				if n := neighbor(d.bridge, k.nextHop()); n != nil && len(n.HardwareAddr) == len(s.packet.dstMAC) && !k.unresolved {
					s.stack, s.packet.dstMAC, s.packet.Flow = nil, addr.MAC(n.HardwareAddr), k.after
				}
			}
			s.readBridge(d.bridge, d)
		})
	default:
		s.in(func() { s.readStack(d, client) })
	}
	if last.leaves() && s.drop != nil && s.drop.Device != d.index { // that was another attempt
		s.drop = nil
	}
	return s
}

// surveyTunnel goes on from a VXLAN device to the namespace of its socket, if the device has a remote for the frame.
func (t *Track) surveyTunnel(inner *scene) *scene {
	if inner.tunnel == nil || len(inner.tunnel.remotes) == 0 || inner.inTunnel() != nil {
		return inner
	}
	d, p := inner.tunnel.device, inner.packet
	underlay := d.place
	if d.peerNamespace >= 0 {
		underlay = t.observer.places[0]
	}
	p.vni, p.outer = uint32(d.vxlan.VxlanId), Flow{header.ProtoUDP, netip.AddrPortFrom(address(d.vxlan.SrcAddr), 0), netip.AddrPortFrom(inner.tunnel.remotes[0], uint16(d.vxlan.Port))}
	s := t.newScene(underlay, inner.role, p)
	// Until it is routed out, the datagram belongs to the VXLAN device and its namespace.
	s.drop = cmp.Or(t.outerDrop(underlay, p.outer), t.outerDrop(d.place, p.outer))
	if s.drop != nil {
		s.flow.Src = netip.AddrPortFrom(s.drop.Source, s.drop.SourcePort)
	}
	s.in(func() { s.readStack(nil, netip.AddrPort{}) })
	s.drop, s.via = cmp.Or(s.drop, inner.drop), d
	return s
}
