package tables

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/google/gopacket/layers"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/bpftest"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// These tables have a row for each check of the programs. TestEveryJumpIsTested in package bpf finds checks without one.

type opts = frametest.Opts

func tcp4(o opts) []byte { return frametest.TCP4(o).Bytes() }
func tcp6(o opts) []byte { return frametest.TCP6(o).Bytes() }
func udp4(o opts) []byte { return frametest.UDP4(o).Bytes() }
func udp6(o opts) []byte { return frametest.UDP6(o).Bytes() }

func syn(options ...layers.TCPOption) opts { return opts{Flags: header.TCPSyn, Options: options} }
func synMSS(n uint16) opts                 { return syn(frametest.MSS(n)) }

// ip4 and ip6 return packets of any protocol.
func ip4(proto uint8, payload ...byte) []byte {
	return patch(frametest.Ethernet(receiver, sender).IPv4(frametest.IP4(1), frametest.IP4(2)).Data(payload).Bytes(), l3+9, proto)
}

func ip6(proto uint8, payload ...byte) []byte {
	return patch(append(udp6(opts{})[:l4over6], payload...), l3+4, byte(len(payload)>>8), byte(len(payload)), proto)
}

// fragment4 and fragment6 make a packet a fragment. The offset is in units of 8 bytes.
func fragment4(frame []byte, offset byte, more bool) []byte {
	return patch(frame, l3+6, byte(flagIf(more, 0x20)), offset)
}

func fragment6(frame []byte, offset byte, more bool) []byte {
	return ip6(header.ProtoFragment, append([]byte{frame[l3+6], 0, 0, offset<<3 | byte(flagIf(more, 1)), 0, 0, 0, 7}, frame[l4over6:]...)...)
}

// message returns 8 bytes that begin with an ICMP type.
func message(kind uint8) []byte { return []byte{kind, 0, 0, 0, 0, 1, 0, 1} }

// linkLocal returns the EUI-64 address of a station.
func linkLocal(m addr.MAC) netip.Addr {
	return netip.AddrFrom16([16]byte{0xfe, 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})
}

func flippedMAC(m addr.MAC, at int) addr.MAC { return addr.MAC(flipped(m[:], at)) }

func flippedIP(a netip.Addr, at int) netip.Addr {
	a, _ = netip.AddrFromSlice(flipped(a.AsSlice(), at))
	return a
}

var (
	everyWay = []way{fromTAP, fromPort, arrives4, arrives6, byVPN4, byVPN6, splitOff}
	stranger = frametest.MAC(9)
)

const protoGRE = 47

func checkRows(t *testing.T, rows []check, ways ...way) {
	t.Helper()
	linktest.Enter(t)
	newScene(t, Config{}).check(rows, ways...)
}

func TestParserChecks(t *testing.T) {
	dhcp4, dhcp6 := udp4(opts{DstPort: header.DHCPClientPort}), udp6(opts{DstPort: header.DHCPv6ClientPort})
	nested := udp4(opts{DstPort: header.VXLANPort, Payload: 30})
	tcp, udp := tcp4(opts{Payload: 8}), udp4(opts{Payload: 8})
	rows := []check{
		{"TCP", tcp, fast, nil},
		{"TCP over IPv6", tcp6(opts{}), fast, nil},
		{"UDP", udp, fast, nil},
		{"UDP over IPv6", udp6(opts{}), fast, nil},
		{"echo request", ip4(header.ProtoICMP, message(header.ICMPEcho)...), fast, nil},
		{"echo reply", ip4(header.ProtoICMP, message(header.ICMPEchoReply)...), fast, nil},
		{"ICMPv6 echo request", ip6(header.ProtoICMPv6, message(header.ICMPv6Echo)...), fast, nil},
		{"ICMPv6 echo reply", ip6(header.ProtoICMPv6, message(header.ICMPv6EchoReply)...), fast, nil},

		{"another EtherType", patch(tcp, 12, 0x88, 0xb5), ignored, nil},
		{"another EtherType, sent as IPv4", patch(tcp, 12, 0x88, 0xb5), ignored, sentAs(header.EtherTypeIPv4)},
		{"IPv4 options", patch(tcp, l3, 0x46), ignored, nil},
		{"version 6 as IPv4", patch(tcp, l3, 0x65), ignored, nil},
		{"version 4 as IPv6", patch(tcp6(opts{}), l3, 0x40), ignored, nil},
		{"truncated IPv4 header", tcp[:l4over4-1], ignored, realPacket},
		{"truncated IPv6 header", tcp6(opts{})[:l4over6-1], ignored, realPacket},
		{"truncated fragment header", ip6(header.ProtoFragment, protoGRE, 0, 0, 8), ignored, nil},
		{"truncated TCP header", ip4(header.ProtoTCP, tcp[l4over4:][:19]...), ignored, nil},
		{"truncated UDP header", ip4(header.ProtoUDP, udp[l4over4:][:7]...), ignored, nil},
		{"truncated ICMP header", ip4(header.ProtoICMP, message(header.ICMPEcho)[:7]...), ignored, nil},
		{"truncated ICMPv6 header", ip6(header.ProtoICMPv6, message(header.ICMPv6Echo)[:7]...), ignored, nil},
		{"TCP data offset below 5", patch(tcp, l4over4+12, 4<<4), ignored, nil},

		{"DHCP reply", dhcp4, ignored, nil},
		{"DHCPv6 reply", dhcp6, ignored, nil},
		{"router advertisement", ip6(header.ProtoICMPv6, message(header.ICMPv6RouterAdv)...), ignored, nil},
		{"nested VXLAN", nested, ignored, nil},
		{"nested VXLAN that is allowed", nested, headlessOnly, static},
		{"ICMP error", ip4(header.ProtoICMP, message(3)...), headlessOnly, nil},
		{"ICMPv6 error", ip6(header.ProtoICMPv6, message(2)...), headlessOnly, nil},
		{"GRE that looks like an echo request", ip4(protoGRE, message(header.ICMPEcho)...), headlessOnly, nil},
		{"GRE that looks like a router advertisement", ip6(protoGRE, message(header.ICMPv6RouterAdv)...), headlessOnly, nil},

		{"trailer", append(slices.Clone(tcp), 0), refused, nil},
		{"IP length beyond the frame", tcp[:len(tcp)-1], refused, nil},
		{"wrong IPv4 checksum", flipped(tcp, l3+10), refused, nil},
		{"TCP header beyond the packet", patch(tcp, l4over4+12, 8<<4), refused, nil},
		{"UDP length below its header", patch(udp, l4over4+4, 0, 7), refused, nil},
		{"UDP length below the packet", patch(udp, l4over4+4, 0, 8), fast, nil},
		{"UDP length beyond the packet", patch(udp, l4over4+4, 0, 17), refused, nil},
	}
	for _, proto := range []uint8{header.ProtoHopByHop, header.ProtoRouting, header.ProtoAH, header.ProtoDestOpts} {
		rows = append(rows, check{fmt.Sprint("extension header ", proto), ip6(proto, message(protoGRE)...), ignored, nil})
	}
	rows = append(rows, check{"two fragment headers", fragment6(fragment6(udp6(opts{}), 0, true), 0, true), ignored, nil})
	for _, f := range []struct {
		name           string
		fragment       func([]byte, byte, bool) []byte
		tcp, udp, dhcp []byte
	}{
		{"IPv4: ", fragment4, tcp, patch(udp, l4over4+4, 9), dhcp4},
		{"IPv6: ", fragment6, tcp6(opts{}), patch(udp6(opts{}), l4over6+4, 9), dhcp6},
	} {
		rows = append(rows, []check{
			{f.name + "first fragment of TCP", f.fragment(f.tcp, 0, true), headlessOnly, nil},
			{f.name + "first fragment of a long datagram", f.fragment(f.udp, 0, true), headlessOnly, nil},
			{f.name + "first fragment of a DHCP reply", f.fragment(f.dhcp, 0, true), ignored, nil},
			{f.name + "last fragment that looks like a DHCP reply", f.fragment(f.dhcp, 1, false), headlessOnly, nil},
			{f.name + "fragment that overlaps the TCP flags", f.fragment(f.tcp, 1, true), ignored, nil},
			{f.name + "later fragment of TCP", f.fragment(f.tcp, 2, true), headlessOnly, nil},
		}...)
	}
	checkRows(t, rows, everyWay...)
}

func TestSizeChecks(t *testing.T) {
	large := opts{Payload: 3000}
	checkRows(t, []check{
		{"longest packet", tcp4(opts{Payload: 1390}), fast, nil},
		{"a byte longer", tcp4(opts{Payload: 1391}), refused, nil},
		{"GSO with the longest segments", tcp4(large), fast, gso(1390)},
		{"GSO with longer segments", tcp4(large), refused, gso(1391)},
		{"IPv6 GSO with the longest segments", tcp6(large), fast, gso(1370)},
		{"IPv6 GSO with longer segments", tcp6(large), refused, gso(1371)},
		{"GSO without a short last segment", tcp4(large), fast, gso(1000)},
		{"GSO without payload", tcp6(opts{}), refused, gso(8)},
		{"ICMP GSO", frametest.Ping4(large).Bytes(), refused, gso(1000)},

		{"largest MSS", tcp4(synMSS(1390)), fast, nil},
		{"larger MSS", tcp4(synMSS(1391)), workersFirst, becomes(tcp4(synMSS(1390)))},
		{"largest MSS of IPv6", tcp6(synMSS(1370)), fast, nil},
		{"larger MSS of IPv6", tcp6(synMSS(1371)), workersFirst, becomes(tcp6(synMSS(1370)))},
		{"MSS above the network's MTU", tcp4(synMSS(1390)), workersFirst, both(networkMTUIs(1330), becomes(tcp4(synMSS(1290))))},
		{"MSS above the path MTU", tcp4(synMSS(1390)), workersFirst, both(pathCarries(1330), becomes(tcp4(synMSS(1290))))},
		{"MSS at the configured limit", tcp4(synMSS(1200)), fast, mssLimit(1200)},
		{"MSS above the configured limit", tcp4(synMSS(1201)), workersFirst, both(mssLimit(1200), becomes(tcp4(synMSS(1200))))},
		{"MSS without SYN", tcp4(opts{Options: synMSS(9000).Options}), fast, nil},
		{"MSS in a fragment", fragment4(tcp4(synMSS(9000)), 0, true), headlessOnly, nil},
		{"SYN without options", tcp4(syn()), workersFirst, nil},
		{"SYN whose data looks like an MSS", tcp4(opts{Flags: header.TCPSyn, Data: []byte{2, 4, 0, 100}}), workersFirst, nil},
		{"SYN with another option first", tcp4(syn(frametest.Nop(), frametest.Nop(), frametest.Timestamps(1, 0))), workersFirst, nil},
		{"SYN when the MTU leaves no payload", tcp4(syn()), refused, networkMTUIs(40)},
		{"UDP with that MTU", udp4(opts{}), fast, networkMTUIs(40)},
	}, everyWay...)
}

// TestUDPGSOPackets has the packets of a sender with UDP_SEGMENT. TestArriveChecks has them on a kernel without decapUDP.
func TestUDPGSOPackets(t *testing.T) {
	linktest.Enter(t)
	s := newScene(t, Config{})
	ways := []way{fromTAP, fromPort}
	if s.tables.decapUDP != 0 {
		ways = everyWay
	}
	s.check([]check{{"UDP GSO", udp4(opts{Payload: 3000}), workersFirst, gso(1000)}}, ways...)
}

// sourceRows has the rules for source addresses. frame returns a frame from the sender with such an address.
func sourceRows(frame func(from netip.Addr) []byte, allowed, denied fates) []check {
	from := func(a string) []byte { return frame(ip(a)) }
	floats := senderMay(addr.Permit{Addresses: []netip.Prefix{prefix("10.42.0.128/25"), prefix("fd42::80/121"), prefix("fe80::/10")}})
	routes := senderMay(addr.Permit{Router: true})
	own := linkLocal(sender)
	return slices.Concat([]check{
		{"own address", from("10.42.0.1"), allowed, nil},
		{"own IPv6 address", from("fd42::1"), allowed, nil},
		{"own address while a map is full", from("10.42.0.1"), allowed, mapFull},
		{"unregistered address", from("10.42.0.200"), denied, nil},
		{"unregistered address without isolation", from("10.42.0.200"), allowed, static},
		{"permitted address", from("10.42.0.200"), allowed, floats},
		{"permitted IPv6 address", from("fd42::81"), allowed, floats},
		{"address beside the permit", from("10.42.0.127"), denied, floats},
		{"permitted address while a map is full", from("10.42.0.200"), denied, both(floats, mapFull)},
		{"permitted address of a router", from("10.42.0.200"), allowed, senderMay(addr.Permit{Router: true, Addresses: floating[:1]})},
		{"routed address", from("198.51.100.7"), allowed, routes},
		{"routed address of the subnet", from("10.42.0.200"), denied, routes},
		{"routed link-local address", from("169.254.1.1"), denied, routes},
		{"own EUI-64 address", frame(own), allowed, nil},
		{"EUI-64 address of another station within a permit", frame(linkLocal(stranger)), denied, floats},
		{"EUI-64 address of a multicast MAC within a permit", frame(linkLocal(addr.MAC{3})), allowed, floats},

		{"this network", from("0.1.2.3"), denied, static},
		{"loopback", from("127.0.0.1"), denied, static},
		{"last unicast address", from("223.255.255.255"), allowed, static},
		{"multicast", from("224.0.0.1"), denied, static},
		{"IPv6 loopback", from("::1"), denied, static},
		{"IPv6 multicast", from("ff02::1"), denied, static},
	}, each(0, 16, func(at int) check {
		return check{"nearly the own EUI-64 address", frame(flippedIP(own, at)), denied, nil}
	}), each(0, 6, func(at int) check {
		return check{"address of a similar MAC", from("10.42.0.200"), denied, both(floats, stationAt(1, flippedMAC(sender, at), ip("10.42.0.200")))}
	}))
}

func TestSourceChecks(t *testing.T) {
	checkRows(t, append(sourceRows(func(from netip.Addr) []byte {
		if from.Is6() {
			return udp6(opts{Src: from})
		}
		return udp4(opts{Src: from})
	}, fast, refused), []check{
		{"multicast source MAC", udp4(opts{SrcMAC: addr.MAC{3, 5: 1}}), refused, static},
		{"zero source MAC", patch(udp4(opts{}), 6, 0, 0, 0, 0, 0, 0), refused, static},
	}...), everyWay...)
}

func TestLeaveChecks(t *testing.T) {
	linktest.Enter(t)
	s, frame, third := newScene(t, Config{}), tcp4(opts{}), frametest.MAC(3)
	ofLength := func(n int) []byte { return tcp4(opts{Payload: n - len(frame)}) }
	longest := maxWrapped - int(over6.encap())
	s.check([]check{
		{"VLAN tag", frame, ignored, tagged},
		{"unknown receiver", tcp4(opts{DstMAC: stranger}), refused, nil},
		{"broadcast", tcp4(opts{DstMAC: addr.Broadcast}), refused, nil},
		{"receiver on this host", frame, refused, stationAt(fdb.Local, receiver)},
		{"unknown sender", tcp6(opts{SrcMAC: stranger, Src: linkLocal(stranger)}), refused, nil},
		{"sender on another host", tcp6(opts{SrcMAC: third, Src: linkLocal(third)}), refused, stationAt(1, third)},
		{"shared gateway", tcp6(opts{SrcMAC: gatewayMAC, Src: linkLocal(gatewayMAC)}), refused, stationAt(fdb.Local, gatewayMAC)},
		{"no route", frame, refused, noRoute},
		{"no anchor", frame, refused, unanchored},
		{"no entry of the network", frame, refused, networkMTUIs(0)},
		{"workers are behind", frame, workersFirst, workersBehind(1)},
		{"workers are ahead", frame, fast, workersBehind(-1)},
		{"the kernel cannot add headers", frame, refused, notIP},
		{"the kernel cannot add headers to IPv6", tcp6(opts{}), refused, notIP},
		{"from a tunnel of the container", frame, workersFirst, tunnelled},
		{"IPv6 from a tunnel of the container", tcp6(opts{}), workersFirst, tunnelled},
		{"GSO packet from a tunnel of the container", ofLength(5000), refused, both(gso(1000), tunnelled)},
		{"longer than the path, within the MTU", tcp4(opts{Payload: 1291}), refused, pathCarries(1330)},

		{"GSO packet that the device does not take whole", ofLength(5000), fast, both(gso(1000), deviceTakes(2000))},
		{"GSO packet that the workers are to segment", ofLength(5000), workersFirst, both(gso(1000), deviceTakes(0))},
		{"single packet for that peer", frame, fast, deviceTakes(0)},
		{"longest GSO packet that fits an outer header", ofLength(longest), fast, gso(1390)},
		{"GSO packet that overflows the outer length", ofLength(longest + 1), refused, gso(1390)},
	}, fromTAP, fromPort)
	s.check([]check{
		{"unknown sender without isolation", tcp4(opts{SrcMAC: stranger}), fast, static},
		{"over IPv6", frame, fast, nil},
	}, way{LeaveName, 2})
	s.check([]check{
		{"unknown sender without isolation", tcp4(opts{SrcMAC: stranger}), refused, static},
		{"sender at another port", frame, refused, portOf(sender, otherPort)},
		{"sender with a policy", frame, refused, filteredBy(sender, policyDevice)},
		{"over IPv4", frame, fast, nil},
		{"the kernel cannot change the protocol", tcp6(opts{}), fates{queued, dropped}, both(tunnelled, sentAs(header.EtherTypeIPv4))},
	}, way{PortName, 0})
	s.check([]check{
		{"sender with a policy", frame, fast, filteredBy(sender, policyDevice)},
		{"unknown receiver", tcp4(opts{DstMAC: stranger}), refused, nil},
		{"another EtherType", patch(frame, 12, 0x88, 0xb5), ignored, nil},
		{"workers are behind", frame, workersFirst, workersBehind(1)},
		{"multicast", tcp4(opts{DstMAC: addr.MAC{1, 0, 0x5e, 5: 1}}), fates{consumed, consumed}, nil},
	}, way{policyName, 0})

	// All fragments of a packet take one path through the underlay.
	for _, name := range []string{LeaveName, PortName} {
		port := func(frame []byte) uint16 { return header.UDP(s.run(s.programs[name], frame)[l4over4:]).SrcPort() }
		for from := range uint16(16) {
			whole := udp4(opts{SrcPort: 1000 + from})
			if first, last := port(fragment4(whole, 0, true)), port(fragment4(whole, 1, false)); first != last {
				t.Errorf("%s gives the fragments of a packet the source ports %d and %d", name, first, last)
			}
		}
	}

	// If the kernel segments UDP before the TAP, the workers count each segment.
	s.populate(false, shapes["isolated"])
	noRoute(s)
	noUSO := s.load(s.tables.LoadLeave(Outlet{VNI: vni, NoUSO: true}))
	for _, c := range []struct {
		name           string
		frame          []byte
		segments, want int
	}{
		{"UDP GSO packet", udp4(opts{Payload: 300}), 3, 3},
		{"single datagram", udp4(opts{SrcPort: 7}), 0, 1},
		{"TCP GSO packet", tcp4(opts{Payload: 300}), 3, 1},
	} {
		s.runner.Run(noUSO, bpftest.Packet{Data: c.frame, GSOSegments: c.segments})
		hash, _ := s.tables.plainHash(c.frame)
		if got := s.tables.leaveGates.all[hash>>gateShift&(gateCount-1)].slow.Swap(0); got != uint64(c.want) {
			t.Errorf("%s: the gate counts %d, want %d", c.name, got, c.want)
		}
	}
}

func outer(edit func([]byte) []byte) given { return func(s *scene) { s.outer = edit } }

// outerIP and outerUDP change bytes of a datagram, at an offset from that header.
func outerIP(at int, with ...byte) given {
	return outer(func(b []byte) []byte { return patch(b, l3+at, with...) })
}

func outerUDP(at int, with ...byte) given {
	return func(s *scene) { outerIP(int(s.family().ipLen)+at, with...)(s) }
}

func TestOuterHeaderChecks(t *testing.T) {
	linktest.Enter(t)
	s, frame := newScene(t, Config{}), tcp4(opts{})
	const vxlan = header.UDPLen
	rows := []check{
		{"for another MAC address", frame, ignored, outer(func(b []byte) []byte { return flipped(b, 5) })},
		{"VLAN tag", frame, ignored, tagged},
		{"another port", frame, ignored, outerUDP(2, 0, 53)},
		{"no VNI flag", frame, ignored, outerUDP(vxlan, 0)},
		{"no inner Ethernet header", frame[:13], ignored, nil},
		{"unknown VNI", frame, refused, outerUDP(vxlan+6, 43)},
		{"wrong UDP length", frame, refused, outerUDP(4, 1)},
		{"GSO packet with the UDP length of a segment", tcp4(opts{Payload: 3000}), fast, both(gso(1000), outerUDP(4, 4))},
		{"peer outside the network", frame, refused, func(s *scene) { s.net.SetMembers([]fdb.VTEPID{1, 3}) }},
		{"peer without a route", frame, refused, noRoute},
		{"peer behind a VPN", frame, refused, routedBy(99, true)},
		{"no anchor", frame, refused, unanchored},
		{"no entry of the network", frame, refused, networkMTUIs(0)},
		{"workers are behind", frame, workersFirst, workersBehind(1)},
	}
	for _, at := range []int{1, 2, 3, 7} {
		rows = append(rows, check{fmt.Sprint("reserved VXLAN byte ", at), frame, ignored, outerUDP(vxlan+at, 1)})
	}
	// RFC 6040, figure 4. The workers handle the combinations that change or drop the inner packet.
	for inner, byOuter := range [4][4]fates{
		header.ECNNotECT: {fast, fast, fast, refused},
		header.ECNECT1:   {fast, fast, fast, refused},
		header.ECNECT0:   {fast, refused, fast, refused},
		header.ECNCE:     {fast, fast, fast, fast},
	} {
		for ecn, want := range byOuter {
			rows = append(rows, check{fmt.Sprint("ECN ", inner, " inside ", ecn), tcp4(opts{TOS: uint8(inner)}), want, func(s *scene) {
				outerIP(1, byte(ecn<<flagIf(s.family().six, 4)))(s)
			}})
		}
	}
	s.check(append([]check{
		{"another EtherType", frame, ignored, outerIP(-2, 0x88, 0xb5)},
		{"IP options", frame, ignored, outerIP(0, 0x46)},
		{"wrong IP length", frame, refused, outerIP(2, 1)},
		{"first fragment", frame, ignored, outerIP(6, 0x20, 0)},
		{"last fragment", frame, ignored, outerIP(6, 0, 1)},
		{"not UDP", frame, ignored, outerIP(9, header.ProtoTCP)},
		{"wrong checksum", frame, ignored, outer(func(b []byte) []byte { return flipped(b, l3+10) })},
		{"unknown peer", frame, refused, outerIP(15, 66)},
		{"for another address", frame, ignored, outerIP(19, 66)},
		{"the kernel cannot remove headers", frame, refused, notIP},
		{"the kernel cannot change the protocol", tcp6(opts{}), refused, notIP},
	}, rows...), arrives4)
	s.check(append([]check{
		{"version 4", frame, ignored, outerIP(0, 0x40)},
		{"wrong IP length", frame, refused, outerIP(4, 1)},
		{"not UDP", frame, ignored, outerIP(6, header.ProtoTCP)},
		{"unknown peer", frame, refused, outerIP(23, 0x66)},
		{"for another address", frame, ignored, outerIP(39, 0x66)},
		{"from a peer's IPv4 address", frame, ignored, both(stationAt(0, sender, frametest.IP4(1)), outerIP(8, ip("::192.0.2.1").AsSlice()...))},
		{"for this host's IPv4 address", frame, ignored, outerIP(24, ip("::192.0.2.100").AsSlice()...)},
	}, rows...), arrives6)
	s.check([]check{
		{"no entry of the network", frame, refused, networkMTUIs(0)},
		{"no anchor", frame, fast, unanchored},
		{"peer behind a VPN", frame, fast, routedBy(99, true)},
	}, splitOff, way{UplinkName, 2})
	s.check(append([]check{
		{"peer behind an Ethernet device", frame, refused, routedBy(9, false)},
		{"wrong IP length", frame, refused, outer(func(b []byte) []byte { return append(b, 0) })},
		{"another protocol", frame, ignored, notIP},
		{"too long for the kernel to add a header", udp4(opts{Payload: 60000}), refused, networkMTUIs(65000)},
	}, rows[1:]...), byVPN4, byVPN6)
}

// standIn makes a veth that stands in for the TAP and the transit veth. arrives waits for a frame there.
func standIn(t *testing.T) (tapIndex int, arrives func(want []byte)) {
	const transit = 6
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "transit", Index: transit}, PeerName: "tap"}))
	tap := linktest.Device(t, "tap")
	linktest.Must(t, netlink.LinkSetUp(tap), netlink.LinkSetUp(linktest.Device(t, "transit")))
	linktest.Carrier(t, "tap", "transit")
	socket := bpftest.Socket(t, tap.Attrs().Index, unix.ETH_P_ALL)
	return tap.Attrs().Index, func(want []byte) {
		t.Helper()
		got := make([]byte, 2048)
		linktest.Await(t, fmt.Sprintf("frame %x", want), func() bool {
			n, err := unix.Read(socket, got)
			return err == nil && bytes.Equal(got[:n], want)
		})
	}
}

// A packet from a VPN device gets an Ethernet header before it goes on.
func TestVPNDeliveryChecks(t *testing.T) {
	linktest.Enter(t)
	tap, arrives := standIn(t)
	s := newScene(t, Config{})
	onTAP := func(s *scene) {
		hostTAP(s)
		linktest.Must(t, s.mirror.Enable(Target{TAP: tap}))
	}
	for _, w := range []way{byVPN6, byVPN4} {
		for _, frame := range [][]byte{tcp4(opts{DstMAC: tapMAC, Payload: 9}), tcp6(opts{DstMAC: tapMAC, Payload: 9})} {
			s.check([]check{{"for a TAP on the host", frame, fast, onTAP}}, w)
			arrives(frame)
			arrives(frame) // without the heartbeat
		}
	}

	s.populate(false, shapes["isolated"])
	s.alive(false)
	frame := tcp4(opts{})
	batch := wrapped(vteps[0], locals[false], sources[0], 0, slices.Concat(frame, make([]byte, header.VXLANLen), frame))
	s.tun.Receive(bpftest.Packet{Data: batch, GSOSize: header.VXLANLen + len(frame)})
	arrives(patch(batch, 0, make([]byte, 12)...))
}

// Without a daemon, a GSO packet with UDP inside goes from a VPN device to the transit veth, if it would keep its tunnel GSO type.
func TestVPNInnerUDPChecks(t *testing.T) {
	linktest.Enter(t)
	_, arrives := standIn(t)
	s := newScene(t, Config{keepsTunnelMarks: true})
	s.check([]check{{"single packet", udp4(opts{}), fast, nil}}, byVPN4) // it also attaches the program to the device
	s.populate(false, shapes["isolated"])
	s.alive(false)
	packet := wrapped(vteps[0], locals[false], sources[0], 0, udp4(opts{Payload: 1500}))
	s.tun.Receive(bpftest.Packet{Data: packet, GSOSize: 1000})
	arrives(patch(packet, 0, make([]byte, 12)...))
}

func TestArriveChecks(t *testing.T) {
	linktest.Enter(t)
	const viaTAP = tapDevice | markTAP
	frame, large, toHost := tcp4(opts{}), tcp4(opts{Payload: 3000}), tcp4(opts{DstMAC: tapMAC})
	unknown := tcp6(opts{SrcMAC: stranger, Src: linkLocal(stranger)})
	toGateway := func(s *scene) {
		s.mirror.SetPort(receiver.String(), &Port{Device: ownPort, MACs: []addr.MAC{receiver}, Router: true})
	}
	forPod := tcp4(opts{Dst: frametest.IP4(9), Payload: 3000})
	podsOf := func(mac addr.MAC) given {
		return func(s *scene) {
			s.mirror.SetPods(mac, []netip.Addr{frametest.IP4(9), frametest.IP6(9)})
			s.tables.Sync()
		}
	}
	batch := func(first []byte) []byte { return slices.Concat(first, make([]byte, header.VXLANLen), first) }
	segmentsOf := func(size int) given { return func(s *scene) { s.packet.GSOSize = size } }
	batchOf := func(size int) given { return segmentsOf(header.VXLANLen + size) }
	datagrams, datagramsToHost := udp4(opts{Payload: 2000}), udp4(opts{DstMAC: tapMAC, Payload: 2000})
	newScene(t, Config{keepsTunnelMarks: true}).check(slices.Concat([]check{
		{"sender behind another peer", frame, refused, stationAt(1, sender, frametest.IP4(1))},
		{"sender on this host", frame, refused, stationAt(fdb.Local, sender, frametest.IP4(1))},
		{"sender with the TAP's MAC address", tcp4(opts{SrcMAC: tapMAC}), refused, static},
		{"known sender on a learning network", frame, fast, learns},
		{"unknown sender", unknown, refused, nil},
		{"unknown sender on a learning network", unknown, refused, learns},
		{"unknown sender on a static network", unknown, fast, static},
		{"unknown sender while a map is full", unknown, refused, both(static, mapFull)},

		{"broadcast", tcp4(opts{DstMAC: addr.Broadcast}), refused, static},
		{"unknown receiver", tcp4(opts{DstMAC: stranger}), refused, nil},
		{"unknown receiver without isolation", tcp4(opts{DstMAC: stranger}), aliveOnly, both(static, marked(viaTAP, 0))},
		{"receiver on another host", frame, refused, stationAt(1, receiver)},
		{"receiver without a port", frame, aliveOnly, both(portOf(receiver, 0), marked(viaTAP, 0))},
		{"receiver with a policy", frame, fast, both(filteredBy(receiver, policyDevice), marked(policyDevice|markTAP, policyDevice|markTAP))},
		{"during a capture", frame, fast, both(watched, marked(viaTAP, ownPort))},
		{"TAP of a bridge is down", frame, fast, tapIsDown},
		{"for a TAP on the host", toHost, fast, hostTAP},
		{"for a TAP on the host that is down", toHost, refused, both(hostTAP, tapIsDown)},
		{"longer than the path, within the MTU", tcp4(opts{Payload: 1291}), fast, pathCarries(1330)},

		// A GSO packet keeps its tunnel GSO type here, so it must not reach a station that may forward it.
		{"GSO packet for the receiver's address", large, fast, gso(1000)},
		{"GSO packet for the receiver's IPv6 address", tcp6(opts{Payload: 3000}), fast, gso(1000)},
		{"GSO packet for another address", forPod, workersFirst, gso(1000)},
		{"GSO packet for a pod", forPod, fast, both(gso(1000), podsOf(receiver))},
		{"GSO packet for a pod's IPv6 address", tcp6(opts{Dst: frametest.IP6(9), Payload: 3000}), fast, both(gso(1000), podsOf(receiver))},
		{"GSO packet for a pod of another station", forPod, workersFirst, both(gso(1000), podsOf(stranger))},
		{"GSO packet for a pod that is gone", forPod, workersFirst, both(gso(1000), podsOf(receiver), func(s *scene) { s.mirror.SetPods(receiver, nil) })},
		{"single packet for another address", tcp4(opts{Dst: frametest.IP4(9)}), fast, nil},
		{"GSO packet for the gateway interface", large, workersFirst, both(gso(1000), toGateway)},
		{"single packet for the gateway interface", frame, fast, toGateway},

		{"GSO packet with UDP inside", datagrams, fates{queued, split}, segmentsOf(1000)},
		{"GSO packet with UDP inside for a TAP on the host", datagramsToHost, workersFirst, both(hostTAP, gso(1000))},
		{"GSO packet with UDP inside that is too long", datagrams, refused, segmentsOf(1403)},
		{"merged UDP segments that the first header does not cover", slices.Concat(datagrams, make([]byte, 1000)), refused, segmentsOf(1000)},
		{"single packet with UDP inside", udp4(opts{}), fast, nil},

		{"UDP GSO batch", batch(frame), fates{queued, split}, batchOf(len(frame))},
		{"UDP GSO batch that cuts its first frame", batch(frame), refused, batchOf(len(frame) - 1)},
		{"UDP GSO batch for a TAP on the host", batch(toHost), refused, both(hostTAP, batchOf(len(toHost)))},
		{"GSO packet that is no batch", tcp4(opts{Payload: 1000}), refused, batchOf(1400)},
	}, each(0, 6, func(at int) check {
		return check{"sender similar to the TAP", tcp4(opts{SrcMAC: flippedMAC(tapMAC, at)}), fast, static}
	}), each(0, 6, func(at int) check {
		return check{"receiver similar to a TAP on the host", tcp4(opts{DstMAC: flippedMAC(tapMAC, at)}), refused, hostTAP}
	}), each(0, 6, func(at int) check {
		return check{"GSO packet for the address of a similar MAC", forPod, workersFirst,
			both(gso(1000), stationAt(fdb.Local, flippedMAC(receiver, at), frametest.IP4(9)))}
	})), arrives4, arrives6)
}

func TestAnswerChecks(t *testing.T) {
	ask := func(from, target netip.Addr) []byte {
		if from.Is6() {
			return frametest.NeighborSol(sender, from, target).Bytes()
		}
		return frametest.ARPRequest(sender, from, target).Bytes()
	}
	own4, own6, far4, far6 := frametest.IP4(1), frametest.IP6(1), frametest.IP4(2), frametest.IP6(2)
	arp, nd := ask(own4, far4), ask(own6, far6)
	wrongND := func(name string, first, end int) []check {
		return each(first, end, func(at int) check {
			b := flipped(nd, at)
			setChecksum(b[l4over6+2:], b[l3+8:], []byte{0, byte(len(b) - l4over6), 0, header.ProtoICMPv6})
			return check{"solicitation with a wrong " + name, b, ignored, nil}
		})
	}
	checkRows(t, slices.Concat([]check{
		{"ARP request", arp, replied, becomes(frametest.ARPReply(receiver, far4, sender, own4).Bytes())},
		{"solicitation", nd, replied, becomes(frametest.NeighborAdv(receiver, far6, sender, own6, far6, header.NDFlagSolicited|header.NDFlagOverride).Bytes())},
		{"sender with foreign settings", arp, fates{passed, answered}, withSettings(sender)},
		{"during a capture", arp, fates{passed, answered}, watched},
		{"no anchor", arp, ignored, unanchored},
		{"VLAN tag", arp, ignored, tagged},
		{"sender at another port", arp, ignored, portOf(sender, otherPort)},
		{"another EtherType", patch(arp, 12, 0x88, 0xb5), ignored, nil},
		{"truncated ARP request", arp[:l3+header.ARPLen-1], ignored, nil},
		{"truncated solicitation", nd[:len(nd)-1], ignored, nil},
		{"wrong checksum", flipped(nd, l4over6+2), ignored, nil},
		{"zero source MAC", frametest.ARPRequest(addr.MAC{}, own4, far4).Bytes(), ignored, both(static, stationAt(fdb.Local, addr.MAC{}))},
		{"unknown target", ask(own4, frametest.IP4(9)), ignored, nil},
		{"target on this host", arp, ignored, stationAt(fdb.Local, receiver, far4)},
		{"ARP announcement", ask(far4, far4), ignored, static},
		{"solicitation for its own source", ask(far6, far6), ignored, static},
		{"target in ::/8", ask(own6, ip("::2")), ignored, stationAt(2, receiver, ip("::2"))},
		{"link-local target", ask(own6, ip("fe80::2")), ignored, stationAt(2, receiver, ip("fe80::2"))},
	}, each(l3, l3+14, func(at int) check {
		return check{"ARP with a wrong type, length, operation or sender MAC", flipped(arp, at), ignored, nil}
	}), each(0, 16, func(at int) check {
		return check{"target similar to the source", ask(own6, flippedIP(own6, at)), replied, stationAt(2, receiver, flippedIP(own6, at))}
	}),
		wrongND("version", l3, l3+1),
		wrongND("length, next header or hop limit", l3+4, l3+8),
		wrongND("destination", l3+24, l4over6),
		wrongND("type or code", l4over6, l4over6+2),
		wrongND("option", l4over6+header.NDNeighborLen, len(nd)),
		sourceRows(func(from netip.Addr) []byte {
			if from.Is6() {
				return ask(from, far6)
			}
			return ask(from, far4)
		}, replied, ignored),
	), fromPort)
}

// Only large TCP segments make their source a bulk source.
func TestBulkChecks(t *testing.T) {
	linktest.Enter(t)
	port, err := steer.New(header.VXLANPort, 1, health.New(slog.New(slog.DiscardHandler)))
	linktest.Must(t, err)
	defer port.Close()
	s := newScene(t, Config{Steer: port})
	info, err := s.tables.Arrive.Info()
	linktest.Must(t, err)
	id, _ := info.ID()
	for _, c := range []struct {
		name  string
		frame []byte
		bulk  bool
	}{
		{"UDP", udp4(opts{Payload: bulkFrom}), false},
		{"short TCP segment", tcp4(opts{Payload: bulkFrom - 41}), false},
		{"long TCP segment", tcp4(opts{Payload: bulkFrom - 40}), true},
	} {
		s.check([]check{{c.name, c.frame, fast, nil}}, arrives4)
		var key []byte
		linktest.Must(t, withMap(id, "overlayd_srcs", func(m *ebpf.Map) (err error) {
			key, err = m.NextKeyBytes(nil)
			return err
		}))
		if (key != nil) != c.bulk {
			t.Errorf("%s: the bulk source is %x", c.name, key)
		}
	}
}
