package vtep

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	nl "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const guardPort = 4000

// sendRaw puts a frame on the interface of a container.
func sendRaw(t *testing.T, from string, frame []byte) {
	t.Helper()
	linktest.In(t, from, func() {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		linktest.Must(t, err)
		defer unix.Close(fd)
		linktest.Must(t, unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: linktest.Device(t, "eth0").Attrs().Index}))
	})
}

// heard returns the UDP payloads that a container receives, up to the datagram last.
func heard(t *testing.T, c *net.UDPConn, last string) (all []string) {
	t.Helper()
	linktest.Must(t, c.SetReadDeadline(time.Now().Add(linktest.Patience)))
	for buf := make([]byte, 2048); ; {
		n, err := c.Read(buf)
		linktest.Must(t, err)
		if string(buf[:n]) == last {
			return all
		}
		all = append(all, string(buf[:n]))
	}
}

// TestContainersOfOneHost checks spoofing between containers of one host, whose frames never reach the VTEP.
func TestContainersOfOneHost(t *testing.T) {
	c := newCluster(t)
	h, posing := c.hosts[0], c.containers[0]
	honest := linktest.Named(t, "c2")
	a := endpoint(2, honest)
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	var socket *net.UDPConn
	linktest.In(t, honest, func() { socket = linktest.UDP(t, netip.AddrPortFrom(inside4(2), guardPort)) })
	defer socket.Close()

	say := func(mac addr.MAC, ip netip.Addr, text string) {
		t.Helper()
		sendRaw(t, posing, frametest.Ethernet(a.MAC, mac).IPv4(ip, inside4(2)).UDP(guardPort, guardPort).Data([]byte(text)).Bytes())
	}
	own := endpoint(0, "").MAC
	pose := func() {
		t.Helper()
		say(own, inside4(1), "address of a container elsewhere")
		say(own, gateway4, "address of the gateway")
		say(endpoint(1, "").MAC, inside4(1), "all of a container elsewhere")
		say(own, inside4(0), "the end")
	}
	pose()
	if got := heard(t, socket, "the end"); len(got) != 0 {
		t.Errorf("heard %q", got)
	}
	n := h.network()
	if n.Counters.Drops[forward.SourceIPSpoofed] != 2 || n.Counters.Drops[forward.SourceSpoofed] != 1 {
		t.Errorf("dropped %v", n.Counters.Drops)
	}
	if n.Healed != 0 {
		t.Errorf("%d things were put right, and nothing was wrong", n.Healed)
	}

	// Drops are counted once, and the rules stay in force before the next VTEP knows the attachments.
	h.tell("stop")
	h.tell("close")
	pose()
	if got := heard(t, socket, "the end"); len(got) != 0 {
		t.Errorf("without a VTEP heard %q", got)
	}
	c.startAt(t, 0)
	h = c.hosts[0]
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	if n := h.network(); n.Counters.Drops[forward.SourceIPSpoofed] != 0 {
		t.Errorf("what was dropped before the start is counted: %v", n.Counters.Drops)
	}
	pose()
	if got := heard(t, socket, "the end"); len(got) != 0 {
		t.Errorf("after a restart heard %q", got)
	}
	if n := h.network(); n.Counters.Drops[forward.SourceIPSpoofed] != 2 || n.Counters.Drops[forward.SourceSpoofed] != 1 {
		t.Errorf("after a restart dropped %v", n.Counters.Drops)
	}
}

// TestPermitsOnOneHost checks that a container can use permitted addresses towards a local container until the permit
// is revoked.
func TestPermitsOnOneHost(t *testing.T) {
	c := newCluster(t)
	h := c.hosts[0]
	honest := linktest.Named(t, "c2")
	a := endpoint(2, honest)
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	var socket *net.UDPConn
	linktest.In(t, honest, func() { socket = linktest.UDP(t, netip.AddrPortFrom(inside4(2), guardPort)) })
	defer socket.Close()
	floating, beyond := inside4(90), netip.MustParseAddr("198.51.100.7")
	linktest.In(t, honest, func() {
		linktest.Setting(t, "net/ipv4/conf/all/rp_filter", "0")
		linktest.Setting(t, "net/ipv4/conf/eth0/rp_filter", "0")
	})
	for _, try := range []struct {
		permit addr.Permit
		want   []string
	}{
		{addr.Permit{Addresses: []netip.Prefix{netip.PrefixFrom(floating, 32), netip.PrefixFrom(inside6(90), 128)}}, []string{"floating"}},
		{addr.Permit{Addresses: []netip.Prefix{netip.PrefixFrom(floating, 30).Masked()}}, []string{"floating"}},
		{addr.Permit{Router: true}, []string{"beyond"}},
		{addr.Permit{}, nil},
	} {
		posing := endpoint(0, c.containers[0])
		posing.Permit = try.permit
		h.must(request{Op: "attach", Name: "blue", Attach: &posing})
		for _, w := range []struct {
			from netip.Addr
			text string
		}{
			{floating, "floating"}, {beyond, "beyond"}, {inside4(1), "another container"}, {gateway4, "the gateway"},
			{ResolverFor(nil), "the DNS server"}, {inside4(0), "the end"},
		} {
			sendRaw(t, c.containers[0], frametest.Ethernet(a.MAC, posing.MAC).IPv4(w.from, inside4(2)).UDP(guardPort, guardPort).Data([]byte(w.text)).Bytes())
		}
		if got := heard(t, socket, "the end"); !slices.Equal(got, try.want) {
			t.Errorf("with %+v heard %q, want %q", try.permit, got, try.want)
		}
	}
}

// TestWithoutPortGuard turns the rules off, those that an earlier VTEP has left included.
func TestWithoutPortGuard(t *testing.T) {
	c := newCluster(t)
	honest := linktest.Named(t, "c2")
	a := endpoint(2, honest)
	c.hosts[0].must(request{Op: "attach", Name: "blue", Attach: &a})
	c.hosts[0].tell("stop")
	c.hosts[0].tell("close")
	c.enter(t, 0)
	h := startHost(t)
	h.start(Config{Underlay: Underlay{Addresses: []netip.Addr{underlays["IPv4"][0]}}, Disable: []string{FeaturePortGuard}})
	n := sandboxed(0)
	h.must(request{Op: "add", Network: &n})
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	var socket *net.UDPConn
	linktest.In(t, honest, func() { socket = linktest.UDP(t, netip.AddrPortFrom(inside4(2), guardPort)) })
	defer socket.Close()
	sendRaw(t, c.containers[0], frametest.Ethernet(a.MAC, endpoint(0, "").MAC).IPv4(inside4(1), inside4(2)).UDP(guardPort, guardPort).Data([]byte("heard")).Bytes())
	heard(t, socket, "heard")
}

// ownTable makes one netlink socket the owner of a table, which blocks other writers until release.
func ownTable(t *testing.T, family byte, table string) (release func()) {
	t.Helper()
	c, err := nl.Dial(unix.NETLINK_NETFILTER, nil)
	linktest.Must(t, err)
	const subsystem, owner = unix.NFNL_SUBSYS_NFTABLES << 8, 2 // NFT_TABLE_F_OWNER
	message := func(kind uint16, flags nl.HeaderFlags, family byte, resource byte, attributes ...nl.Attribute) nl.Message {
		body, err := nl.MarshalAttributes(attributes)
		linktest.Must(t, err)
		return nl.Message{Header: nl.Header{Type: nl.HeaderType(kind), Flags: nl.Request | flags}, Data: append([]byte{family, 0, 0, resource}, body...)}
	}
	name := nl.Attribute{Type: unix.NFTA_TABLE_NAME, Data: []byte(table + "\x00")}
	flags := nl.Attribute{Type: unix.NFTA_TABLE_FLAGS, Data: []byte{0, 0, 0, owner}}
	_, err = c.SendMessages([]nl.Message{
		message(unix.NFNL_MSG_BATCH_BEGIN, 0, 0, unix.NFNL_SUBSYS_NFTABLES),
		message(subsystem|unix.NFT_MSG_DELTABLE, nl.Acknowledge, family, 0, name),
		message(subsystem|unix.NFT_MSG_NEWTABLE, nl.Acknowledge|nl.Create, family, 0, name, flags),
		message(unix.NFNL_MSG_BATCH_END, 0, 0, unix.NFNL_SUBSYS_NFTABLES),
	})
	linktest.Must(t, err)
	for range 2 {
		_, err = c.Receive()
		linktest.Must(t, err)
	}
	return func() { linktest.Must(t, c.Close()) }
}

// While the rules cannot be written, no container is attached and a lost TAP is not restored. Both succeed once the
// rules are writable.
func TestRulesThatCannotBeWritten(t *testing.T) {
	c := newCluster(t)
	h := c.hosts[0]
	reaches(t, c.containers[0], inside4(1), 56)
	var release func()
	c.inSandbox(t, 0, func() {
		release = ownTable(t, unix.NFPROTO_NETDEV, "overlayd")
		linktest.Must(t, netlink.LinkDel(linktest.Device(t, "tap0")))
	})
	linktest.Await(t, "word of the rules", func() bool { return strings.Contains(h.network().Problem, "--disable port-guard") })
	other := linktest.Named(t, "c2")
	a := endpoint(2, other)
	if r := h.ask(request{Op: "attach", Name: "blue", Attach: &a}); !strings.Contains(r.Err, "anti-spoofing") {
		t.Errorf("attaching a container without its rules: %q", r.Err)
	}
	release()
	linktest.Await(t, "forwarding", func() bool { return ping(t, c.containers[0], inside4(1), 56, time.Second) })
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	reaches(t, other, inside4(0), 56)
	linktest.Await(t, "the end of the problem", func() bool { return h.network().Problem == "" })
}
