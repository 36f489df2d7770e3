//go:build e2e

package hostnet

import (
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestStatefulFirewall loads one firewall after the other, and expects VXLAN to pass each in both directions and families. A
// stranger whom most of them drop sends all the time.
func TestStatefulFirewall(t *testing.T) {
	linktest.Need(t, "ip", "nft", "conntrack", "iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy")
	if !linktest.Alone(t) {
		return
	}
	linktest.Lock(t)
	other := linktest.Named(t, "peer")
	run(t, strings.ReplaceAll(`
		ip link add eth0 type veth peer name eth0 netns PEER
		ip addr add 192.0.2.1/24 dev eth0
		ip addr add 2001:db8::1/64 dev eth0 nodad
		ip link set eth0 up
		ip -n PEER addr add 192.0.2.2/24 dev eth0
		ip -n PEER addr add 192.0.2.3/24 dev eth0
		ip -n PEER addr add 2001:db8::2/64 dev eth0 nodad
		ip -n PEER link set eth0 up`, "PEER", other))

	const port = 4789
	own := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	type path struct{ from, to *net.UDPConn }
	var paths []path
	var stranger *net.UDPConn
	for _, a := range own {
		// A VTEP sends from other ports than it listens on, so no datagram is a reply.
		send, listen := linktest.UDP(t, netip.AddrPortFrom(a, 0)), linktest.UDP(t, netip.AddrPortFrom(a, port))
		linktest.In(t, other, func() {
			paths = append(paths, path{linktest.UDP(t, netip.AddrPortFrom(a.Next(), 0)), listen}, path{send, linktest.UDP(t, netip.AddrPortFrom(a.Next(), port))})
		})
	}
	linktest.In(t, other, func() { stranger = linktest.UDP(t, netip.MustParseAddrPort("192.0.2.3:0")) })
	var serial byte
	passes := func(p path, wait time.Duration) bool {
		serial++
		_, _ = stranger.WriteTo(nil, paths[0].to.LocalAddr())
		if _, err := p.from.WriteTo([]byte{serial}, p.to.LocalAddr()); err != nil {
			return false // the output chain has dropped it
		}
		linktest.Must(t, p.to.SetReadDeadline(time.Now().Add(wait)))
		for b := make([]byte, 1); ; {
			if n, err := p.to.Read(b); err != nil || n == 1 && b[0] == serial {
				return err == nil
			}
		}
	}
	carries := func(firewall string) {
		t.Helper()
		linktest.Await(t, "VXLAN to pass "+firewall, func() bool {
			all := true
			for _, p := range paths {
				all = passes(p, 20*time.Millisecond) && all
			}
			return all
		})
		// Later checks lose nothing.
		for range 3 {
			time.Sleep(checkEvery / 2)
			for _, p := range paths {
				if !passes(p, linktest.Patience) {
					t.Fatalf("%s: lost a datagram from %v", firewall, p.from.LocalAddr())
				}
			}
		}
	}
	nft := func(match string) string {
		chain := func(hook, peer string) string {
			return `chain ` + hook + ` { type filter hook ` + hook + ` priority 10; policy drop; meta l4proto ipv6-icmp accept; ` +
				`ct state established,related accept; tcp dport 22 ct state new accept; ip ` + peer + ` 192.0.2.3 drop; udp dport 4789 ` + match + ` accept; };`
		}
		return `nft 'table inet fw; delete table inet fw; table inet fw { ` + chain("input", "saddr") + chain("output", "daddr") + ` }'`
	}
	iptables := func(kind, action string) string {
		return `for t in iptables ip6tables; do for c in INPUT OUTPUT; do
			$t-` + kind + ` ` + action + ` $c -p udp -m multiport --dports 4789,7789 -m conntrack --ctstate NEW -j ACCEPT
			$t-` + kind + ` ` + action + ` $c -p udp -j DROP; done; done`
	}
	start := func() *Host {
		return New(Config{Log: slog.New(slog.DiscardHandler), Port: port, Addresses: func() []netip.Addr { return own }})
	}
	noEntries := func(firewall string) {
		t.Helper()
		run(t, "conntrack -F; conntrack -F -f ipv6")
		carries(firewall)
		if list := run(t, "conntrack -L -p udp; conntrack -L -p udp -f ipv6"); strings.Contains(list, "dport=4789") {
			t.Errorf("%s: VXLAN is tracked:\n%s", firewall, list)
		}
	}

	run(t, nft("ct state new"))
	h := start()
	carries("ct state new, loaded first")
	saved := filepath.Join(t.TempDir(), "rules") // nft can read what it prints
	run(t, "nft list ruleset > "+saved+"; nft flush ruleset; nft -f "+saved)
	carries("the saved ruleset")
	run(t, nft("ct state untracked"))
	noEntries("ct state untracked")
	for _, match := range []string{"", "ct state { new, untracked }"} {
		run(t, nft(match))
		noEntries("a rule for both states: " + match)
	}
	run(t, "nft delete table inet fw")
	for _, kind := range []string{"nft", "legacy"} {
		linktest.Must(t, h.Close())
		h = start()
		noEntries("no firewall")
		run(t, iptables(kind, "-A"))
		carries("iptables-" + kind + ", loaded later")
		run(t, iptables(kind, "-D"))
	}
	start() // as after a crash: the rules and sets are still there
	linktest.Must(t, h.Close())
	if left := run(t, "nft list tables"); strings.Contains(left, "overlayd") {
		t.Errorf("left are %s", left)
	}
}
