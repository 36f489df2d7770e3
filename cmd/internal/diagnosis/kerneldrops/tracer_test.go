package kerneldrops

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// trace enters a new namespace, and returns a function that reads its drops.
func trace(t testing.TB, f Filter) func() []Drop {
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo")))
	var ns unix.Stat_t
	linktest.Must(t, unix.Stat("/proc/thread-self/ns/net", &ns))
	tracer, err := Open(f)
	if err != nil {
		t.Fatalf("%+v", err)
	}
	t.Cleanup(func() { tracer.Close() })
	return func() (drops []Drop) {
		for _, d := range tracer.Read() {
			if d.Namespace == ns.Ino {
				drops = append(drops, d)
			}
		}
		return drops
	}
}

// fromPort leaves out the drops of other traffic, such as the neighbour discovery of a new device.
func fromPort(port uint16, read func() []Drop) func() []Drop {
	return func() []Drop { return slices.DeleteFunc(read(), func(d Drop) bool { return d.SourcePort != port }) }
}

// send sends a datagram over loopback, which delivers or drops it before the call returns.
func send(t testing.TB, from *net.UDPConn, to string, payload []byte) {
	_, err := from.WriteToUDPAddrPort(payload, netip.MustParseAddrPort(to))
	linktest.Must(t, err)
}

//test:stock
func TestTracerFlow(t *testing.T) {
	for _, c := range []struct{ from, to string }{{"127.0.0.2:4000", "127.0.0.3:9"}, {"[::1]:4000", "[::1]:9"}} {
		t.Run(c.to, func(t *testing.T) {
			read, began := trace(t, Filter{}), time.Now()
			from := linktest.UDP(t, netip.MustParseAddrPort(c.from))
			for range 3 {
				send(t, from, c.to, make([]byte, 100))
			}
			drops := read()
			if len(drops) == 0 {
				t.Fatal("no drops")
			}
			d := drops[0]
			if netip.AddrPortFrom(d.Source, d.SourcePort).String() != c.from || netip.AddrPortFrom(d.Destination, d.Port).String() != c.to ||
				d.Count != 3 || d.Reason != "NO_SOCKET" || d.Protocol != unix.IPPROTO_UDP || d.DeviceName != "lo" || d.Device != 1 ||
				d.Ingress != 1 || d.Length != 108 || d.TTL != 64 || len(d.Function) < 5 || d.Function[:2] == "0x" ||
				d.First.Before(began.Add(-time.Second)) || !d.Last.After(d.First) {
				t.Errorf("got %+v", d)
			}
			if again := read(); len(again) != 0 {
				t.Errorf("a second Read returns %+v", again)
			}
		})
	}
}

//test:stock
func TestTracerFilter(t *testing.T) {
	for _, c := range []struct {
		name   string
		filter Filter
		to     string
		want   int
	}{
		{"all", Filter{}, "127.0.0.1:9", 1},
		{"harmless", Filter{SkipHarmless: true}, "127.0.0.1:9", 0},
		{"a closed VXLAN port", Filter{SkipHarmless: true}, "127.0.0.1:8472", 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			read := trace(t, c.filter)
			send(t, linktest.UDP(t, netip.MustParseAddrPort("127.0.0.1:4000")), c.to, nil)
			if got := read(); len(got) != c.want {
				t.Errorf("got %+v, want %d", got, c.want)
			}
		})
	}
}

//test:stock
func TestTracerTooManyFlows(t *testing.T) {
	read := fromPort(4000, trace(t, Filter{}))
	from := linktest.UDP(t, netip.MustParseAddrPort("127.0.0.1:4000"))
	const flows = maxFlows + 500
	for i := range uint16(flows) {
		send(t, from, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), 10000+i).String(), nil)
	}
	var all, nameless uint64
	for _, d := range read() {
		all += d.Count
		if !d.Source.IsValid() {
			nameless += d.Count
		}
	}
	if all != flows || nameless < 500 {
		t.Errorf("counted %d of %d drops, %d without addresses", all, flows, nameless)
	}
}

// A port scan in one namespace must not cost another one the addresses of its flows, nor itself after the next Read.
//
//test:stock
func TestTracerKeepsNamespacesApart(t *testing.T) {
	read := fromPort(4001, trace(t, Filter{}))
	from := netip.MustParseAddrPort("127.0.0.1:4001")
	scan := func(t *testing.T, socket *net.UDPConn) {
		for i := range uint16(maxFlows + 1) {
			send(t, socket, netip.AddrPortFrom(from.Addr(), 10000+i).String(), nil)
		}
	}
	own := linktest.UDP(t, from)
	expectFlow := func(after string) {
		send(t, own, "127.0.0.1:9", nil)
		if drops := read(); len(drops) != 1 || drops[0].Port != 9 {
			t.Errorf("after %s: got %+v", after, drops)
		}
	}
	t.Run("other namespace", func(t *testing.T) {
		linktest.Enter(t)
		linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo")))
		scan(t, linktest.UDP(t, from))
	})
	expectFlow("a scan in another namespace")
	scan(t, own)
	read()
	expectFlow("a scan before the last Read")
}

// Probes and a real mismatch share their addresses and ports, so only their bytes tell them apart.
//
//test:stock
func TestTracerLeavesOutProbes(t *testing.T) {
	var keys probe.Keys
	withGBP := append([]byte{0x88, 0, 0, 1, 0, 0, 42, 0}, make([]byte, 100)...)
	withGBP[8+12] = 0x08 // IPv4: Linux 6.1 drops it after decapsulation, with the EtherType of the inner frame
	otherVNI := append([]byte{0x08, 0, 0, 0, 0, 0, 0, 0}, make([]byte, 100)...)
	payloads := [][]byte{
		keys.Append(nil, probe.Message{Type: probe.Probe}, probe.Len),
		keys.Append(nil, probe.Message{Type: probe.Probe}, 1400),
		keys.Append(nil, probe.Message{Type: probe.Probe}, 8900),
		withGBP,
		otherVNI,
		keys.AppendTest(nil, probe.Message{Type: probe.Test, Shape: probe.ShapeVXLAN}, nil),
	}
	for _, c := range []struct{ name, from, to string }{
		{"VXLAN device", "127.0.0.1:4000", "127.0.0.1:4789"},
		{"closed port", "127.0.0.1:4000", "127.0.0.1:8472"},
		{"closed port of IPv6", "[::1]:4000", "[::1]:8472"},
	} {
		t.Run(c.name, func(t *testing.T) {
			read := fromPort(4000, trace(t, Filter{SkipHarmless: true}))
			device := &netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Name: "vx0"}, VxlanId: 42, Port: 4789}
			linktest.Must(t, netlink.LinkAdd(device), netlink.LinkSetUp(device))
			from := linktest.UDP(t, netip.MustParseAddrPort(c.from))
			for _, payload := range payloads {
				send(t, from, c.to, payload)
			}
			drops, count := read(), uint64(0)
			for _, d := range drops {
				count += d.Count
			}
			if count != 2 {
				t.Errorf("got %+v, want the 2 datagrams that are no probes", drops)
			}
		})
	}
}

func TestExplain(t *testing.T) {
	for _, c := range []struct {
		reason, function string
		want             Meaning
	}{
		{"NO_SOCKET", "tcp_v4_rcv", Meaning{"nothing listens on the port", true}},
		{"UDP_CSUM", "", Meaning{Text: "the UDP checksum is wrong"}},
		{"QDISC_DROP_CONGESTED", "", Meaning{"the queue signals congestion to the sender", true}},
		{"FUTURE", "", Meaning{Text: "the kernel gave the reason FUTURE"}},
		{Unspecified, "tpacket_rcv", Meaning{"a raw socket did not take its copy", true}},
		{Unspecified, "future", Meaning{Text: "the kernel dropped the packet in future without a reason"}},
	} {
		if got := Explain(c.reason, c.function); got != c.want {
			t.Errorf("Explain(%s, %s) = %+v", c.reason, c.function, got)
		}
	}
}

func BenchmarkOpen(b *testing.B) {
	linktest.Root(b)
	b.ReportAllocs()
	for b.Loop() {
		tracer, err := Open(Filter{SkipHarmless: true})
		linktest.Must(b, err)
		tracer.Close()
	}
}

// BenchmarkDrop sends datagrams to a full socket. The difference between its cases is the program's cost for each drop.
func BenchmarkDrop(b *testing.B) {
	for _, name := range []string{"untraced", "traced"} {
		b.Run(name, func(b *testing.B) {
			if name == "traced" {
				trace(b, Filter{SkipHarmless: true})
			} else {
				linktest.Enter(b)
				linktest.Must(b, netlink.LinkSetUp(linktest.Device(b, "lo")))
			}
			self := netip.MustParseAddrPort("127.0.0.1:4000")
			c := linktest.UDP(b, self)
			for b.Loop() {
				c.WriteToUDPAddrPort(nil, self)
			}
		})
	}
}
