package vtep

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// applied is a NetworkResult that passes JSON.
type applied struct {
	Err         string
	Attachments []appliedAttachment
}

type appliedAttachment struct {
	Attached
	Err, PortErr, PortField string
	NotConnected            bool
}

func appliedOf(results []NetworkResult) (out []applied) {
	text := func(err error) string {
		if err == nil {
			return ""
		}
		return err.Error()
	}
	for _, r := range results {
		n := applied{Err: text(r.Err)}
		for _, a := range r.Attachments {
			x := appliedAttachment{Attached: a.Attached, Err: text(a.Err), PortErr: text(a.PortErr), NotConnected: errors.Is(a.Err, link.ErrNotConnected)}
			if c, is := errors.AsType[*ConfigError](a.PortErr); is {
				x.PortField = c.Field
			}
			n.Attachments = append(n.Attachments, x)
		}
		out = append(out, n)
	}
	return out
}

// withoutDescriptors calls f while the process can open no socket and no namespace.
func withoutDescriptors(f func()) error {
	var limit unix.Rlimit
	if err := errors.Join(unix.Getrlimit(unix.RLIMIT_NOFILE, &limit), unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max})); err != nil {
		return err
	}
	f()
	return unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
}

// node is host 0 of a pair, driven by Apply. Host 1 is the outside.
type node struct {
	*pair
	*host
	t *testing.T
}

func newNode(t *testing.T) *node {
	n := &node{pair: newPair(t), t: t}
	n.restart()
	return n
}

// restart kills the daemon, if there is one, and starts another that does not run yet.
func (n *node) restart() {
	n.t.Helper()
	if n.host != nil {
		n.kill()
	}
	n.enter(n.t, 0)
	n.host = startHost(n.t)
	n.must(request{Op: "new", Config: &Config{Underlay: Underlay{Addresses: []netip.Addr{underlays["IPv4"][0]}}}})
}

func (n *node) try(specs ...NetworkSpec) []applied {
	n.t.Helper()
	return n.must(request{Op: "apply", Specs: specs}).Applied
}

// apply is try for specs that must not fail.
func (n *node) apply(specs ...NetworkSpec) []applied {
	n.t.Helper()
	results := n.try(specs...)
	for _, r := range results {
		if r.Err != "" || slices.ContainsFunc(r.Attachments, func(a appliedAttachment) bool { return a.Err+a.PortErr != "" }) {
			n.t.Fatalf("applied %+v", r)
		}
	}
	return results
}

// routed returns network k with a gateway interface and containers. Container i serves port 80, published as 8000+10k+i.
func (n *node) routed(k, containers int) NetworkSpec {
	at := func(i int) []netip.Prefix {
		return []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(42 + k), 0, byte(10 + i)}), 24)}
	}
	s := NetworkSpec{
		Network:     Network{Name: fmt.Sprint("net", k), VNI: addr.VNI(42 + k), Sandbox: true, Isolate: true},
		Attachments: []Attachment{{ID: fmt.Sprint("gateway", k), MAC: frametest.MAC(200), Router: true, Addresses: at(100)}},
	}
	for i := range containers {
		id := fmt.Sprintf("c%d-%d", k, i)
		a := Attachment{
			ID: id, NetNS: linktest.Named(n.t, id), Interface: "eth0", MAC: frametest.MAC(uint16(100 + i)), Addresses: at(i),
			Gateways: addressesOf(at(100)), Published: []Published{{Port: uint16(8000 + 10*k + i), ToPort: 80}},
		}
		linktest.In(n.t, a.NetNS, func() { linktest.Serve(n.t, 80) })
		s.Attachments = append(s.Attachments, a)
	}
	return s
}

func (n *node) outside(f func()) { linktest.Return(n.t, func() { n.enter(n.t, 1); f() }) }

// open fails the test unless the ports answer, and the containers see the client's address.
func (n *node) open(ports ...uint16) {
	n.t.Helper()
	for _, port := range ports {
		speaks(n.t, n.outside, "tcp", underlays["IPv4"][0], port, underlays["IPv4"][1])
	}
}

func (n *node) closed(port uint16) {
	n.t.Helper()
	n.outside(func() {
		if got := linktest.Ask(n.t, "tcp", netip.AddrPortFrom(underlays["IPv4"][0], port)); got != "" {
			n.t.Errorf("port %d answers %q", port, got)
		}
	})
}

// rules returns the NAT table with its handles, which change when a rule is written again.
func (n *node) rules() string {
	var lines []string
	linktest.Need(n.t, "nft")
	out, err := exec.Command("nft", "--handle", "list", "table", "inet", "overlayd-nat").Output()
	linktest.Must(n.t, err)
	for line := range strings.Lines(string(out)) {
		if !strings.Contains(line, "packets") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "")
}

// index returns the index of a container's eth0, or 0.
func (n *node) index(a Attachment) (index int) {
	linktest.In(n.t, a.NetNS, func() {
		if l, err := netlink.LinkByName("eth0"); err == nil {
			index = l.Attrs().Index
		}
	})
	return index
}

// without returns a spec that lacks attachment i.
func without(s NetworkSpec, i int) NetworkSpec {
	s.Attachments = slices.Delete(slices.Clone(s.Attachments), i, i+1)
	return s
}

func TestApplyIsIdempotent(t *testing.T) {
	n := newNode(t)
	specs := []NetworkSpec{n.routed(0, 2), n.routed(1, 1)}
	first := n.apply(specs...)
	n.open(8000, 8001, 8010) // without Prune, because no earlier process left rules
	n.outside(func() { linktest.Serve(t, 80) })
	speaks(t, func(f func()) { linktest.In(t, specs[0].Attachments[1].NetNS, f) }, "tcp", underlays["IPv4"][1], 80, underlays["IPv4"][0])

	specs[0].Attachments[1].Interface = "other"
	if again := n.must(request{Op: "apply without descriptors", Specs: specs}).Applied; !reflect.DeepEqual(again, first) {
		t.Errorf("the second Apply gives\n%+v, the first\n%+v", again, first)
	}

	kept := without(without(specs[0], 2), 1)
	kept.Keep = []string{"c0-1"}
	n.apply(kept)
	n.closed(8000)
	n.open(8001, 8010)
	if n.index(specs[0].Attachments[1]) != 0 {
		t.Error("an interface that is in neither list is still there")
	}
}

func TestApplyPeersAndMappings(t *testing.T) {
	n := newNode(t)
	second, third := underlays["IPv4"][1], netip.MustParseAddr("192.0.2.77")
	s := NetworkSpec{Network: sandboxed(0), Partial: true}
	if r := n.try(s)[0]; r.Err == "" || len(n.tell("networks").Networks) != 0 {
		t.Errorf("a partial spec creates a network: %+v", r)
	}
	want := func(mappings ...addr.Mapping) {
		t.Helper()
		n.apply(s)
		var got []addr.Mapping
		for _, e := range n.must(request{Op: "fdb", Name: "blue"}).FDB {
			if !e.Local {
				got = append(got, addr.Mapping{VNI: 42, MAC: e.MAC, IPs: e.IPs, VTEP: e.VTEP})
			}
		}
		if peers := n.network().Peers; !reflect.DeepEqual(got, mappings) || !slices.Equal(peers, s.Peers) {
			t.Errorf("mappings %v and peers %v, want %v and %v", got, peers, mappings, s.Peers)
		}
	}
	a, b, c := *mapping(1, 1), *mapping(2, 1), *mapping(3, 1)
	s.Partial, s.Mappings = false, []addr.Mapping{a, b}
	want(a, b)
	c.VTEP, b.IPs = third, a.IPs
	s.Partial, s.Peers, s.Mappings, s.Unmapped = true, []netip.Addr{second, third}, []addr.Mapping{b, c}, []addr.MAC{a.MAC, b.MAC}
	want(b, c)
	s.Partial, s.Peers, s.Mappings, s.Unmapped = false, []netip.Addr{third}, []addr.Mapping{c}, nil
	want(c)

	// The host moves to the address of an old peer.
	linktest.Must(t, link.AddAddress("eth0", netip.PrefixFrom(third, 24)))
	n.must(request{Op: "set addresses", Peers: []netip.Addr{third}})
	s.Peers, s.Mappings = []netip.Addr{second}, []addr.Mapping{a}
	want(a)
}

// An adopted sandbox keeps a smaller MTU than the routes allow, until probes have had the time to find the reason.
func TestApplyKeepsTheMTU(t *testing.T) {
	n := newNode(t)
	s := n.routed(0, 1)
	s.MTU = 1350
	n.apply(s)
	n.restart()
	s.MTU = 0
	n.apply(s)
	n.tell("reconcile")
	size := func() (mtu int) {
		linktest.In(t, s.Attachments[1].NetNS, func() { mtu = linktest.Device(t, "eth0").Attrs().MTU })
		return mtu
	}
	if got := size(); got != 1350 {
		t.Errorf("the MTU is %d", got)
	}
	n.tell("run")
	linktest.Await(t, "the MTU of the route", func() bool { return size() == 1450 })
}

func TestApplyGoesOnAfterFailures(t *testing.T) {
	n := newNode(t)
	s := n.routed(0, 3)
	gateway, netns := s.Attachments[0], s.Attachments[1].NetNS
	s.Attachments[1].NetNS = "no-such"
	s.Attachments[2].Handover, s.Attachments[2].Interface = true, ""
	shadow := netip.MustParsePrefix("10.42.0.250/24")
	linktest.Must(t, link.AddAddress("eth0", shadow))
	r := n.try(s)[0].Attachments
	if !strings.Contains(r[0].Err, "overlaps") || !strings.Contains(r[1].Err, "no-such") || !r[2].NotConnected || r[3].Err != "" || len(r[3].Gateways) != 0 {
		t.Fatalf("applied %+v", r)
	}

	a, err := netlink.ParseAddr(shadow.String())
	linktest.Must(t, err, netlink.AddrDel(linktest.Device(t, "eth0"), a))
	s.Attachments[1].NetNS, s.Attachments[2].Handover = netns, false
	if r := n.apply(s)[0].Attachments; !slices.Equal(r[3].Gateways, addressesOf(gateway.Addresses)) {
		t.Errorf("applied %+v", r[3])
	}
	n.open(8000, 8001, 8002)

	// Check finds and repairs what has changed.
	linktest.In(t, netns, func() { linktest.Must(t, netlink.LinkDel(linktest.Device(t, "eth0"))) })
	s.Check = []string{"c0-0"}
	n.apply(s)
	n.open(8000)

	// A path that leads to another namespace is not followed, also after a restart.
	path, stranger := "/run/netns/"+netns, linktest.Named(t, "stranger")
	alive, err := os.Open(path)
	linktest.Must(t, err)
	defer alive.Close()
	linktest.Must(t, unix.Unmount(path, unix.MNT_DETACH), unix.Mount("/run/netns/"+stranger, path, "", unix.MS_BIND, ""))
	s.Check = nil
	for _, name := range []string{"renamed", "again"} {
		s.Attachments[1].Name = name
		if r := n.try(s)[0].Attachments[1]; r.Err == "" || n.index(Attachment{NetNS: stranger}) != 0 {
			t.Errorf("applied %+v", r)
		}
		n.restart()
		n.apply(s)
		n.tell("reconcile")
	}
	n.open(8000)
}

func TestApplyPorts(t *testing.T) {
	n := newNode(t)
	s := n.routed(0, 1)
	taken, err := net.Listen("tcp4", ":9000")
	linktest.Must(t, err)
	defer taken.Close()
	ports := func(numbers ...uint16) appliedAttachment {
		t.Helper()
		s.Attachments[1].Published = nil
		for _, p := range numbers {
			s.Attachments[1].Published = append(s.Attachments[1].Published, Published{Port: p, ToPort: 80})
		}
		return n.try(s)[0].Attachments[1]
	}
	if r := ports(8000, 9000); r.Err != "" || !strings.Contains(r.PortErr, "9000/tcp is not published") || len(r.Published) != 1 {
		t.Errorf("a new interface: %+v", r)
	}
	if r := ports(8001, 9000); r.PortField != "publish[1]" || len(r.Published) != 1 {
		t.Errorf("a changed list: %+v", r)
	}
	n.open(8000)
	n.closed(8001)
	free, err := net.Listen("tcp4", ":8001")
	linktest.Must(t, err, free.Close(), taken.Close())
	if r := ports(8000, 9000); r.PortErr != "" || r.Problem != "" {
		t.Errorf("a port that is free by now: %+v", r)
	}
	n.open(8000, 9000)

	// Changes that need new rules are rolled back if the rules cannot be written.
	release := ownTable(t, unix.NFPROTO_INET, "overlayd-nat")
	other := n.routed(1, 1)
	if r := ports(8002); !strings.Contains(r.PortErr, "NAT rules") || len(r.Published) != 2 {
		t.Errorf("without rules: %+v", r)
	}
	if r := n.try(other)[0].Attachments; !strings.Contains(r[0].Err, "NAT rules") || r[1].Err != "" || len(r[1].Gateways) != 0 {
		t.Errorf("a gateway interface without rules: %+v", r)
	}
	if names := n.tell("problems").IDs; !slices.Equal(names, []string{"nat_rules"}) {
		t.Errorf("problems %v", names)
	}
	release()
	n.tell("run")
	n.open(8000, 9000)
	linktest.Await(t, "end of the problem", func() bool { return len(n.tell("problems").IDs) == 0 })
}
