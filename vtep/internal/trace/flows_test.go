package trace

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

func FuzzFlowOf(f *testing.F) {
	a, a6 := netip.MustParseAddr("10.42.0.1"), netip.MustParseAddr("fd00::1")
	b, b6 := a.Next(), a6.Next()
	frame := func() *frametest.Builder { return frametest.Ethernet(addr.MAC{2, 1}, addr.MAC{2, 2}) }
	for built, want := range map[*frametest.Builder]flowKey{
		frame().IPv4(a, b).TCP(40000, 80):                               {"", a, b, header.ProtoTCP, 80, false},
		frame().IPv4(b, a).TCP(80, 40000):                               {"", a, b, header.ProtoTCP, 80, true},
		frame().IPv6(a6, b6).UDP(40000, 53):                             {"", a6, b6, header.ProtoUDP, 53, false},
		frame().IPv6(b6, a6).ICMPv6(header.ICMPv6EchoReply, 0):          {"", a6, b6, header.ProtoICMP, 0, true},
		frame().ARP(1, addr.MAC{2, 2}, a, addr.MAC{}, b):                {Client: a, Server: b},
		frame().IPv6(a6, b6).ICMPv6(135, 0):                             {},
		frame().IPv4(a, netip.MustParseAddr("224.0.0.251")).UDP(53, 53): {},
	} {
		if got, ok := flowOf(built.Bytes()); ok != want.Client.IsValid() || ok && got != want {
			f.Errorf("%x: got %+v and %v, want %+v", built.Bytes(), got, ok, want)
		}
		f.Add(built.Bytes())
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		if k, ok := flowOf(frame); ok && (!k.Client.IsValid() || k.Client.BitLen() != k.Server.BitLen()) {
			t.Errorf("%+v", k)
		}
	})
}
