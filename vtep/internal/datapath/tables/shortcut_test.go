package tables

import (
	"testing"

	"github.com/cilium/ebpf"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/bpftest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func encrypted(n *forward.Network) { n.Isolate, n.Sealed = true, true }

// TestShortcutChecks has a sender and a receiver on this host, and a policy for a third container.
func TestShortcutChecks(t *testing.T) {
	s := newFlowScene(t)
	bystander, outside := frametest.MAC(5), tcp4(opts{Src: ip("198.51.100.7")})
	port := func(mac addr.MAC, p Port) given {
		return func(s *scene) { p.MACs = []addr.MAC{mac}; s.mirror.SetPort(mac.String(), &p) }
	}
	var shape func(*forward.Network)
	start := func(*scene) {
		s.populate(false, shape)
		s.tables.ForgetFlows()
		both(stationAt(fdb.Local, receiver, frametest.IP4(2)), portOf(receiver, otherPort), port(bystander, Port{Device: 3, Filtered: true}))(s.scene)
	}
	selectsSender, selectsReceiver := port(sender, Port{Device: ownPort, Filtered: true}), port(receiver, Port{Device: otherPort, Filtered: true})
	cached := func(*scene) { s.accept(FlowName, tcp4(opts{}), enforce.MarkToServer) }
	routes := senderMay(addr.Permit{Router: true, Addresses: floating[1:2]})
	gateway := both(routes, port(sender, Port{Device: ownPort, Router: true}))
	type ways struct{ plain, encrypted, atTAP bool }
	all, guarded, none := ways{true, true, true}, ways{atTAP: true}, ways{}
	type shortcutRow struct {
		name  string
		frame []byte
		want  ways
		given given
	}
	rows := []shortcutRow{
		{"TCP", tcp4(opts{}), all, nil},
		{"UDP over IPv6", udp6(opts{}), all, nil},
		{"no policy", tcp4(opts{}), none, portOf(bystander, 0)},
		{"no policy any more", tcp4(opts{}), none, both(func(s *scene) { s.tables.Sync() }, portOf(bystander, 3))},
		{"a network that learns", tcp4(opts{}), none, func(s *scene) { shape = shapes["learning"]; start(s) }},
		{"without a heartbeat", tcp4(opts{}), ways{plain: true}, func(s *scene) { s.alive(false) }},
		{"evicted", tcp4(opts{}), ways{false, true, true}, unanchored},
		{"without the network's entry", tcp4(opts{}), ways{false, true, true}, func(s *scene) { s.tables.Sync(); linktest.Must(t, s.mirror.entry.replace(nil)) }},
		{"another EtherType", patch(tcp4(opts{}), 12, 0x88, 0xb5), none, nil},
		{"a fragment", fragment4(udp4(opts{}), 0, true), none, nil},
		{"DHCP", udp4(opts{DstPort: 68}), none, nil},
		{"a VLAN tag", tcp4(opts{}), none, tagged},
		{"unknown receiver", tcp4(opts{DstMAC: stranger}), none, nil},
		{"receiver without a port", tcp4(opts{}), none, portOf(receiver, 0)},
		{"receiver at the same port", tcp4(opts{}), none, portOf(receiver, ownPort)},
		{"sender at another port", tcp4(opts{}), guarded, portOf(sender, 4)},
		{"sender without a port", tcp4(opts{}), guarded, portOf(sender, 0)},
		{"unknown sender", tcp4(opts{SrcMAC: stranger}), guarded, nil},
		{"another's address", tcp4(opts{Src: frametest.IP4(2)}), guarded, nil},
		{"unregistered address", outside, guarded, nil},
		{"a container that routes", outside, guarded, routes},
		{"the gateway", outside, all, gateway},
		{"the gateway with an address of the network", tcp4(opts{Src: ip("10.42.0.99")}), guarded, gateway},
		{"the gateway with another's address", tcp4(opts{Src: frametest.IP4(2)}), guarded, gateway},
		{"the gateway with a permitted address", tcp4(opts{Src: frametest.IP4(6)}), all, gateway},
		{"the gateway over IPv6", tcp6(opts{Src: ip("2001:db8:9::1")}), all, gateway},
		{"sender with a policy", tcp4(opts{}), guarded, selectsSender},
		{"sender with a policy and a pair", tcp4(opts{}), all, both(selectsSender, cached)},
		{"receiver with a policy", tcp4(opts{}), none, selectsReceiver},
		{"receiver with a policy and a pair", tcp4(opts{}), all, both(selectsReceiver, cached)},
	}
	for _, a := range martians {
		rows = append(rows, shortcutRow{"the gateway with " + a.String(), map[bool]func(opts) []byte{false: tcp4, true: tcp6}[a.Is6()](opts{Src: a}), guarded, gateway})
	}
	for at := range sender {
		rows = append(rows, shortcutRow{"the address of a similar MAC address", tcp4(opts{Src: frametest.IP4(3)}), guarded, stationAt(0, flippedMAC(sender, at), frametest.IP4(3))})
	}
	atPort, atTAP := s.load(s.tables.LoadShortcut(vni, false)), s.load(s.tables.LoadShortcut(vni, true))
	for _, c := range rows {
		try := func(kind func(*forward.Network), prog *ebpf.Program) bool {
			shape, s.row = kind, row{}
			both(start, c.given)(s.scene)
			s.tables.Sync()
			s.packet.Data = c.frame
			return s.runner.Run(prog, s.packet).Verdict == bpf.Redirected
		}
		if got := (ways{try(shapes["isolated"], s.programs[PortName]), try(encrypted, atPort), try(encrypted, atTAP)}); got != c.want {
			t.Errorf("%s: the shortcut is taken by %+v, want %+v", c.name, got, c.want)
		}
	}
}

// The entries of an encrypted network lead to its TAP, and never to or from the wire.
func TestEncryptedNetworkChecks(t *testing.T) {
	s := newFlowScene(t)
	s.populate(false, encrypted)
	stationAt(fdb.Local, stranger)(s.scene)
	filteredBy(stranger, 0)(s.scene)
	s.tables.Sync()
	out, in := tcp4(opts{}), wrapped(vteps[0], locals[false], sources[0], 0, tcp4(segment(false, false, 40000, 80, 0)))
	if r := s.runner.Run(s.load(s.tables.LoadShortcut(vni, false)), bpftest.Packet{Data: out}); r.Verdict != bpf.Redirected || string(r.Data) != string(out) {
		t.Errorf("the shortcut makes %x, with the verdict %d", r.Data, r.Verdict)
	}
	leave := s.load(s.tables.LoadLeave(Outlet{VNI: vni, Relay: 7}))
	for _, alive := range []bool{false, true} {
		if s.alive(alive); s.sends(out) || s.redirects(leave, out) || s.redirects(s.tables.Arrive, in) {
			t.Errorf("with heartbeat %v, a program forwards plaintext", alive)
		}
	}
}
