package testbed

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// bare is hosts on an underlay, and nothing on it.
func bare(t *testing.T, text string) Scenario {
	t.Helper()
	sc, err := Parse([]byte("name: test-" + newID() + "\nabout: A test.\n" + text))
	if err != nil {
		t.Fatal(err)
	}
	return sc
}

// answers reports whether a ping is answered. It retries if a reply is expected, and waits only briefly otherwise.
func answers(t *testing.T, expected bool, c load.PingConfig) bool {
	t.Helper()
	tries := 1
	if c.Timeout = 200 * time.Millisecond; expected {
		tries, c.Timeout = 5, 2*time.Second
	}
	for range tries {
		r, err := load.Ping(within(t), c)
		if err != nil && !errors.Is(err, unix.EMSGSIZE) && !errors.Is(err, unix.EHOSTUNREACH) {
			t.Fatal(err)
		}
		if r.Received > 0 {
			return true
		}
	}
	return false
}

// largest tries sizes around expected in ascending order. It returns the largest that arrives unfragmented, or 0.
func largest(t *testing.T, from load.Namespace, to netip.Addr, expected int) int {
	t.Helper()
	headers := 20 + 8
	if to.Is6() {
		headers = 40 + 8
	}
	found := 0
	for size := expected - 1; size <= expected+2; size++ {
		if answers(t, size <= expected, load.PingConfig{From: from, To: to, Size: size - headers, DontFragment: true}) {
			found = size
		}
	}
	return found
}

// TestHopMTU is exact to the byte, in both directions and families, and can be changed.
func TestHopMTU(t *testing.T) {
	root(t)
	l := up(t, bare(t, `
router: {mtu: 1400, drop_icmp: too-big}
hosts:
  - {name: h1, underlay: [192.0.2.1/24, "2001:db8:1::1/64"]}
  - {name: h2, underlay: [198.51.100.1/24, "2001:db8:2::1/64"]}
`), Options{})
	for _, size := range []mtu.UnderlayMTU{1400, 1281, 0} {
		if size != 1400 {
			if err := l.SetHopMTU(size); err != nil {
				t.Fatal(err)
			}
		}
		want := int(size)
		if size == 0 {
			want = 1500
		}
		for _, way := range [][2]*Host{{l.Host("h1"), l.Host("h2")}, {l.Host("h2"), l.Host("h1")}} {
			for _, to := range way[1].Underlay() {
				if got := largest(t, way[0], to.Addr(), want); got != want {
					t.Errorf("a hop of %d passes %d bytes on from %s to %v", size, got, way[0].Name(), to.Addr())
				}
			}
		}
	}
	filtered, err := l.Filtered()
	if err != nil || filtered[RouterName] == 0 {
		t.Errorf("the router held back %d ICMP errors, %v", filtered[RouterName], err)
	}
	if err := l.Cut("h1", "h2"); err == nil {
		t.Error("routed hosts were cut apart")
	}
}

// TestFloating reaches a host at its floating address, also while the subnet is cut.
func TestFloating(t *testing.T) {
	root(t)
	l := up(t, bare(t, floatingHosts), Options{})
	a, b := l.Host("h1"), l.Host("h2")
	reach := func(to string, want bool) {
		t.Helper()
		for _, way := range []struct {
			from *Host
			to   string
		}{{a, to + "2"}, {b, to + "1"}} {
			if got := answers(t, want, load.PingConfig{From: way.from, To: netip.MustParseAddr(way.to), Count: 2}); got != want {
				t.Errorf("%s to %s: answers: %v, want %v", way.from.Name(), way.to, got, want)
			}
		}
	}
	const inner, outer = "192.0.2.", "203.0.113."
	reach(inner, true)
	reach(outer, true)
	if err := l.Cut("h1", "h2"); err != nil {
		t.Fatal(err)
	}
	reach(inner, false)
	reach(outer, true)
	if err := errors.Join(l.Restore(), l.Restore()); err != nil {
		t.Fatal(err)
	}
	reach(inner, true)
	if err := l.Cut("h1", "h3"); err == nil {
		t.Error("a host was cut off from one that there is not")
	}
}

// TestKernelVXLANByFloatingAddresses sends TCP, whose checksums are offloaded, through the router's NAT.
//
//test:stock
func TestKernelVXLANByFloatingAddresses(t *testing.T) {
	root(t)
	const network = "networks: [{name: blue, vni: 42, subnets: [10.42.0.0/24], members: {h1: kernel, h2: kernel}}]"
	sc := bare(t, floatingHosts+network)
	sc.Hosts[1].Floating.Addr = netip.MustParseAddr("203.0.113.77") // with .2, SNAT and DNAT together leave the checksum unchanged
	l := up(t, sc, Options{})
	a, b := l.Host("h1"), l.Host("h2")
	linktest.Must(t, l.Cut("h1", "h2"))
	floodTo(t, a, b)
	floodTo(t, b, a)
	_, err := load.TCP(t.Context(), load.TCPConfig{From: a, To: b, Address: netip.MustParseAddr("10.42.0.2"), Bytes: 100_000, Verify: true})
	linktest.Must(t, err)
}

// floodTo replaces the underlay address of the peer with its floating address in the flood list of a host.
func floodTo(t *testing.T, h, peer *Host) {
	t.Helper()
	device, err := h.nl.LinkByName("blue0")
	linktest.Must(t, err)
	entry := func(to netip.Addr) *netlink.Neigh {
		return &netlink.Neigh{
			LinkIndex: device.Attrs().Index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT,
			HardwareAddr: make([]byte, 6), IP: to.AsSlice(),
		}
	}
	linktest.Must(t, h.nl.NeighDel(entry(peer.spec.Address(IPv4))), h.nl.NeighAppend(entry(peer.spec.Floating.Addr)))
	linktest.Must(t, h.nl.LinkSetDown(device), h.nl.LinkSetUp(device)) // it forgets what it has learned
}

const floatingHosts = `
topology: bridged
hosts:
  - {name: h1, underlay: [192.0.2.1/24], floating: 203.0.113.1}
  - {name: h2, underlay: [192.0.2.2/24], floating: 203.0.113.2}
`

// TestStoryRefused changes one thing at a time.
func TestStoryRefused(t *testing.T) {
	const good = `
name: t
story: narrow
router: {mtu: 1400}
hosts:
  - {name: a, underlay: [192.0.2.1/24]}
  - {name: b, underlay: [198.51.100.1/24]}
networks:
  - name: blue
    vni: 42
    subnets: [10.42.0.0/24]
    members: {a: overlayd, b: overlayd}
`
	if _, err := Parse([]byte(good)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ old, new, want string }{
		{"story: narrow", "story: bliss", "none of"},
		{"{mtu: 1400}", "{}", "router.mtu"},
		{"{mtu: 1400}", "{mtu: 500}", "576"},
		{"192.0.2.1/24", "2001:db8::1/64", "no address family"},
		{"{mtu: 1400}", "{mtu: 1279}\ntopology: bridged", "no hop"},
		{"b: overlayd", "b: kernel", "overlayd on each"},
		{", b: overlayd", "", "all hosts"},
		{"story: narrow", "story: floating", "floating"},
	} {
		if _, err := Parse([]byte(strings.Replace(good, c.old, c.new, 1))); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q in it", c.new, err, c.want)
		}
	}
	for _, c := range []struct{ old, new, want string }{
		{"203.0.113.2", "203.0.113.1", "h1"},
		{"203.0.113.2", "2001:db8::2", "IPv4"},
		{"192.0.2.2/24", "192.0.2.254/24", "router"},
		{"bridged", "bridged\nstory: narrow", "first network"},
	} {
		if _, err := Parse([]byte("name: t\n" + strings.Replace(floatingHosts, c.old, c.new, 1))); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q in it", c.new, err, c.want)
		}
	}
}
