//go:build e2e

package firewall

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// ReadLive does not read a large set of any kind, and still knows the fate of each address.
//
//test:stock
func TestLargeSets(t *testing.T) {
	const v4, v6, drop = "10.%d.%d.1", "fd00:%d:%d::1", "ip saddr @s drop"
	for name, x := range map[string]struct{ set, filler, elements, rule, dropped, passed string }{
		"plain":    {"set s { type ipv4_addr", v4, "192.0.2.2", drop, "192.0.2.2", "192.0.2.3"},
		"timeouts": {"set s { type ipv4_addr; timeout 1h", v4, "192.0.2.2", drop, "192.0.2.2", "192.0.2.3"},
		"intervals": {
			"set s { type ipv4_addr; flags interval", v4, "192.0.2.8/29, 192.0.2.16-192.0.2.20, 224.0.0.0/3", drop,
			"192.0.2.8 192.0.2.15 192.0.2.16 192.0.2.17 192.0.2.20 240.0.0.1", "0.0.0.1 192.0.2.7 192.0.2.21 192.0.2.22",
		},
		"IPv6":      {"set s { type ipv6_addr; flags interval", v6, "2001:db8::/64", "ip6 saddr @s drop", "2001:db8::2", "2001:db8:1::2"},
		"allowlist": {"set s { type ipv4_addr", v4, "192.0.2.2", "ip saddr != @s drop", "192.0.2.3", "192.0.2.2"},
		"ranges with ports": {
			"set s { type ipv4_addr . inet_service; flags interval", v4 + " . 22", "192.0.2.0/28 . 4000-5000, 192.0.2.32/28 . 22",
			"ip saddr . udp dport @s drop", "192.0.2.2", "192.0.2.16 192.0.2.33",
		},
		"verdicts with a catch-all": {
			"map s { type ipv4_addr : verdict", v4 + " : drop", "192.0.2.2 : accept, * : drop", "ip saddr vmap @s",
			"10.0.0.1 192.0.2.3", "192.0.2.2",
		},
	} {
		t.Run(name, func(t *testing.T) {
			linktest.Need(t, "nft")
			linktest.Enter(t)
			elements := []string{x.elements}
			for i := range 3000 {
				elements = append(elements, fmt.Sprintf(x.filler, i/250, i%250))
			}
			file := filepath.Join(t.TempDir(), "rules")
			rules := fmt.Appendf(nil, "table inet t { %s; elements = { %s }; }; chain c { type filter hook input priority 0; %s; }; }\n",
				x.set, strings.Join(elements, ",\n"), x.rule)
			linktest.Must(t, os.WriteFile(file, rules, 0o600))
			sh(t, "nft -f "+file)
			r, err := ReadLive(nil)
			linktest.Must(t, err)
			if r.Chains[0].Table.sets["s"].large == nil {
				t.Error("the elements were read")
			}
			from := func(a netip.Addr) Result {
				return r.Through(Packet{Src: a, Dst: a, Protocol: 17, DstPort: 4789}, Input)
			}
			var last netip.Addr
			for want, addresses := range map[bool]string{true: x.dropped, false: x.passed} {
				for text := range strings.FieldsSeq(addresses) {
					last = netip.MustParseAddr(text)
					if got := from(last); got.Dropped != want || got.Unsure {
						t.Errorf("%s: dropped %v, unsure %v", text, got.Dropped, got.Unsure)
					}
				}
			}
			if !from(netip.Addr{}).Unsure {
				t.Error("the fate of an unknown address is certain")
			}
			r, err = ReadLive(nil)
			linktest.Must(t, err)
			sh(t, "nft delete table inet t")
			if !from(last).Unsure {
				t.Error("a set that has gone counts as empty")
			}
		})
	}
}
