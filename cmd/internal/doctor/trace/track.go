package trace

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/dataplane/header"
)

// role is what a packet is to the tracked connection.
type role uint8

const (
	request role = iota
	reply
	refusal   // a reset from the server's side
	handshake // the client's segments after the reply
	abort     // the client's reset
	report    // an ICMP error about any of them
	question  // ARP or neighbour discovery
	answer
)

// sighting is a packet on a device.
type sighting struct {
	packet
	role      role
	at        int64 // in nanoseconds
	device    *device
	out       bool
	addressed bool // it came in, to the device's own MAC address
	again     bool // it has been offered to the tracks before
	count     int  // how often such a packet was seen here
	loops     bool // it came by again, with a lower TTL
	resent    bool // a proxy has received the request, and sends this copy
}

// Track is the evidence about one connection.
type Track struct {
	observer *Observer
	flow     Flow
	origin   *Place // where the client is; nil = elsewhere
	injected bool   // the request was injected through the loopback device

	forms     []Flow   // the flows of the request, before and after each NAT
	tokens    []uint32 // packet.token of each attempt of the request
	sightings []sighting
	drops     []kerneldrops.Drop
}

// These limit what a track keeps on a busy host.
const (
	maxNeighborSightings = 4096
	maxDrops             = 4096
	maxTokens            = 64
)

// claim reports whether a sighting belongs to the connection, and keeps it with its role.
func (t *Track) claim(s sighting) bool {
	switch {
	case s.kind == reporting:
		if !t.isQuoted(s.quoted) {
			return false
		}
		s.role = report
	case t.isFromServer(&s):
		if s.kind == following { // the server's later segments add nothing, so they are not kept
			return true
		}
		s.role = reply
		if s.kind == resetting {
			s.role = refusal
		}
	case t.isRequest(&s):
		t.learnRequest(&s)
	case t.hasForm(s.Flow) && s.kind == resetting:
		s.role = abort
	case t.hasForm(s.Flow) && s.kind == following:
		s.role = handshake
	default:
		return false
	}
	t.keep(s)
	return true
}

// hasForm reports whether the request has been seen with a flow.
func (t *Track) hasForm(f Flow) bool { return slices.Contains(t.forms, f) }

// hasToken reports whether a packet has the token of an attempt of the request. NAT does not change a token.
func (t *Track) hasToken(s *sighting) bool {
	return s.Protocol == t.flow.Protocol && slices.Contains(t.tokens, s.token)
}

// isQuoted reports whether the packet in an ICMP error is one of the connection, or of a tunnel that has carried it.
func (t *Track) isQuoted(q *packet) bool {
	if t.hasForm(q.Flow) || t.hasForm(q.reverse()) {
		return true
	}
	return slices.ContainsFunc(t.sightings, func(o sighting) bool { return o.role != report && o.outer == q.handled() })
}

// isFromServer reports whether a packet belongs to the connection, and goes towards the client.
func (t *Track) isFromServer(s *sighting) bool {
	answersSYN := s.Protocol == header.ProtoTCP && (s.kind == answering || s.kind == resetting) && t.hasToken(s)
	return t.hasForm(s.reverse()) || answersSYN && !t.hasForm(s.Flow) || t.toClient(s)
}

// isRequest reports whether a packet opens the connection, perhaps after NAT or a proxy.
func (t *Track) isRequest(s *sighting) bool {
	if s.kind != opening {
		return false
	}
	expected := t.flow
	if expected.Src.Port() == 0 && len(t.forms) == 0 { // the client's port is unknown, so the first request may have any
		expected.Src = netip.AddrPortFrom(expected.Src.Addr(), s.Src.Port())
	}
	knownFlow := s.Flow == expected || t.hasForm(s.Flow)
	return knownFlow || t.hasToken(s) || t.fromClient(s) || t.isResent(s)
}

// learnRequest remembers the flow and the token of a request, by which later packets are recognised. It also sets s.resent.
func (t *Track) learnRequest(s *sighting) {
	newForm, newToken := !t.hasForm(s.Flow), !t.hasToken(s)
	s.resent = newForm && newToken && t.isResent(s)
	if newForm {
		t.forms = append(t.forms, s.Flow)
	}
	if newToken && len(t.tokens) < maxTokens {
		t.tokens = append(t.tokens, s.token)
	}
}

// keep stores a sighting, or counts it if it repeats one.
func (t *Track) keep(s sighting) {
	if t.injected && s.out && s.outer.valid() && s.device.Kind == "loopback" {
		return
	}
	if s.Protocol == protoNeighbor {
		s.role = question
		if s.kind == answering {
			s.role = answer
		}
		if len(t.sightings) >= maxNeighborSightings {
			return
		}
	}
	for i := range t.sightings {
		o := &t.sightings[i]
		samePoint := o.device == s.device && o.out == s.out
		if samePoint && o.role == s.role && o.Flow == s.Flow && o.outer.Dst == s.outer.Dst {
			o.count++
			o.loops = o.loops || s.role == request && s.ttl < o.ttl
			return
		}
	}
	s.count = 1
	at := len(t.sightings)
	for at > 0 && t.sightings[at-1].at > s.at {
		at--
	}
	t.sightings = slices.Insert(t.sightings, at, s)
}

// keepDrops stores the drops that may concern the connection, its tunnel or its next hops.
func (t *Track) keepDrops(all []kerneldrops.Drop) {
	for _, d := range all {
		involves := func(a netip.Addr) bool { return d.Source == a || d.Destination == a }
		near := func(f Flow) bool {
			return f.valid() && (involves(f.Src.Addr()) || involves(f.Dst.Addr()))
		}
		concerns := near(t.flow) || d.SourcePort == t.flow.Src.Port() || slices.ContainsFunc(t.sightings, func(s sighting) bool {
			return near(s.Flow) || near(s.outer) || s.device.VXLAN != nil && int(d.Port) == s.device.VXLAN.Port
		})
		if concerns && !incidental(d) && len(t.drops) < maxDrops {
			t.drops = append(t.drops, d)
		}
	}
}

// incidental reports whether a drop is that of a copy, or of a packet that was already delivered.
func incidental(d kerneldrops.Drop) bool {
	if slices.Contains([]string{"PACKET_SOCK_ERROR", "QUEUE_PURGE", "SOCKET_CLOSE"}, d.Reason) {
		return true
	}
	prefixes := []string{
		"packet_", "tpacket_", "raw", "ping_", "udp4_lib_mcast_deliver", "udp6_lib_mcast_deliver",
		"skb_queue_purge", "udp_destruct", "inet_sock_destruct",
		"inet_rtm_getroute", "inet6_rtm_getroute",
	}
	function := strings.TrimLeft(d.Function, "_")
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(function, prefix) })
}

// isLoss reports whether a drop is of a kind that healthy hosts do not have.
func isLoss(d *kerneldrops.Drop) bool {
	return d.Reason != "OTHERHOST" && !kerneldrops.Explain(d.Reason, d.Function).Harmless
}

// isOf reports whether a drop is that of a packet with a role. f is its flow where it was last seen. NAT may have changed it since.
func (t *Track) isOf(d kerneldrops.Drop, r role, f Flow) bool {
	protocol := d.Protocol
	if protocol == header.ProtoICMPv6 {
		protocol = header.ProtoICMP
	}
	fromClient := t.isDropFromClient(d, f)
	echo := d.ICMPType == header.ICMPEcho || d.ICMPType == header.ICMPv6Echo
	syn := d.TCPFlags&header.TCPSyn != 0
	switch {
	case f.Protocol == protoNeighbor && f.Dst.Addr().Is4():
		return d.EtherType == unix.ETH_P_ARP && d.Source == f.Src.Addr() && d.Destination == f.Dst.Addr()
	case f.Protocol == protoNeighbor:
		kind := header.ICMPv6NeighborSol + uint8(r-question)
		return d.Protocol == header.ProtoICMPv6 && d.ICMPType == kind && d.Source == f.Src.Addr()
	case protocol != f.Protocol:
		return false
	case protocol == header.ProtoICMP && r == reply:
		return t.isClientPort(d.SourcePort) && (d.ICMPType == header.ICMPEchoReply || d.ICMPType == header.ICMPv6EchoReply)
	case protocol == header.ProtoICMP:
		return echo && fromClient
	case r == reply:
		return t.isClientPort(d.Port) && (syn || protocol == header.ProtoUDP)
	case r == handshake:
		return t.isClientPort(d.SourcePort) && !syn && d.TCPFlags&(header.TCPRst|header.TCPFin) == 0
	}
	return fromClient && (syn || protocol == header.ProtoUDP)
}

// isClientPort reports whether the request has a source port, before or after NAT.
func (t *Track) isClientPort(port uint16) bool {
	return port != 0 && (port == t.flow.Src.Port() || slices.ContainsFunc(t.forms, func(f Flow) bool { return f.Src.Port() == port }))
}

// isDropFromClient reports whether a drop may include a packet of the client that was last seen with the flow f.
func (t *Track) isDropFromClient(d kerneldrops.Drop, f Flow) bool {
	const translatedSource = 0x10 // IPS_SRC_NAT
	switch {
	case t.isClientPort(d.SourcePort):
		return true
	case d.Destination != f.Dst.Addr() || d.Port != f.Dst.Port():
		return false
	case d.Source == f.Src.Addr():
		return d.Count > 1 // a Drop has only the last source port of its packets
	}
	return d.ConnStatus&translatedSource != 0 && d.Conn == kerneldrops.ConnNew
}

// dropIn returns the first drop in a place that matches, or nil. It prefers those that healthy hosts do not have.
func (t *Track) dropIn(p *Place, match func(kerneldrops.Drop) bool) (found *kerneldrops.Drop) {
	for i, d := range t.drops {
		if d.Namespace == p.inode && match(d) {
			if !kerneldrops.Explain(d.Reason, d.Function).Harmless {
				return &t.drops[i]
			}
			found = cmp.Or(found, &t.drops[i])
		}
	}
	return found
}

// leg is the way of one packet through this host, without the copies that bridges have flooded elsewhere.
type leg []*sighting

// leg returns the way of the packets with a role. about selects ARP and neighbour discovery by their flow.
func (t *Track) leg(r role, about Flow) (l leg) {
	var all leg
	for i, s := range t.sightings {
		if s.role == r && (r < question || s.Flow == about) {
			all = append(all, &t.sightings[i])
		}
	}
	for i, s := range all {
		floodedAtPeer := func(o *sighting) bool { return o.device == s.device.peer && o.isFloodedCopy() }
		if s.isFloodedCopy() || s.out && slices.ContainsFunc(all, floodedAtPeer) {
			continue
		}
		// It ends at the owner of its address, unless NAT or a proxy sends it on.
		l = append(l, s)
		if s.delivers() && !slices.ContainsFunc(all[i:], func(o *sighting) bool { return o.Dst != s.Dst }) {
			break
		}
	}
	return l
}

// isFloodedCopy reports whether a bridge has delivered the packet to a place that has neither its MAC nor its IP destination.
func (s *sighting) isFloodedCopy() bool {
	d := s.device
	if s.out || s.addressed || d.bridge != nil {
		return false
	}
	unwatchedPeer := d.Kind == "veth" && d.peer == nil && !d.place.isHost() // as on overlayd's bridges
	fromBridge := d.Kind == "bridge" || d.peer != nil && d.peer.bridge != nil || unwatchedPeer
	return fromBridge && d.place.owner(s.Dst.Addr()) == nil
}

func (l leg) last() *sighting {
	if len(l) == 0 {
		return nil
	}
	return l[len(l)-1]
}

// entersStack reports whether the packet comes in without encapsulation, on a device that is no bridge port.
func (s *sighting) entersStack() bool { return !s.out && !s.outer.valid() && s.device.bridge == nil }

// delivers reports whether the packet enters the IP stack that has its destination address. That may still drop it.
func (s *sighting) delivers() bool {
	return s != nil && s.entersStack() && s.device.place.owner(s.Dst.Addr()) != nil
}

// leaves reports whether the packet goes where it is not watched.
func (s *sighting) leaves() bool {
	return s != nil && s.out && s.device.peer == nil && !slices.Contains([]string{"bridge", "vxlan", "loopback"}, s.device.Kind)
}

// roles returns those of the packet that the track is about, and of its reply.
func (t *Track) roles() (there, back role) {
	if t.flow.Protocol == protoNeighbor {
		return question, answer
	}
	return request, reply
}

func (t *Track) requests() leg {
	there, _ := t.roles()
	return t.leg(there, t.flow)
}

func (t *Track) replies() leg {
	_, back := t.roles()
	return t.leg(back, t.flow.reverse())
}
