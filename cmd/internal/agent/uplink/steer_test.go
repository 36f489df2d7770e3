package uplink

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

func TestSteer(t *testing.T) {
	const (
		cable  = "cable device 192.0.2.102/24 2001:db8::102/64; 0.0.0.0/0 via cable; ::/0 via cable;"
		tunnel = vpn + "0.0.0.0/1 dev vpn0; 128.0.0.0/1 dev vpn0;"
		site   = vlan + "203.0.113.0/24 via eth1;"
		onLAN  = "192.0.2.1"
		byEth0 = "eth0 192.0.2.2"
	)
	for name, c := range map[string]struct {
		hosts         []string // one after the other
		allowed, peer string
		want          string // interface and source
	}{
		"no better route":             {[]string{public + cable}, "", onLAN, ""},
		"a cable":                     {[]string{cable + public}, "", onLAN, byEth0},
		"a cable, IPv6":               {[]string{cable + public}, "", "2001:db8::1", "eth0 2001:db8::2"},
		"a cable, and a router":       {[]string{cable + public}, "", faraway, byEth0},
		"the cable is allowed":        {[]string{cable + public}, "eth0 cable", onLAN, ""},
		"the cable is pulled":         {[]string{cable + public, public}, "", onLAN, ""},
		"no carrier":                  {[]string{cable + "eth0 device down 192.0.2.2/24"}, "", onLAN, ""},
		"a new lease":                 {[]string{cable + "eth0 device 192.0.2.7/24"}, "", onLAN, "eth0 192.0.2.7"},
		"a rule for the source only":  {[]string{cable + public + "192.0.2.0/24 dev eth0 from=192.0.2.2"}, "", onLAN, byEth0},
		"DHCP overrides the VPN":      {[]string{public + vpn + "198.51.100.0/25 via eth0"}, "vpn0", nearby, "vpn0 198.51.100.2"},
		"the VPN has lost its route":  {[]string{public + "vpn0 tuntap 198.51.100.2/24 noroute"}, "vpn0", nearby, ""},
		"the longest prefix wins":     {[]string{public, cable + public + vpn + "198.51.100.1/32 via cable"}, "eth0 vpn0", nearby, "vpn0 198.51.100.2"},
		"a full tunnel comes up":      {[]string{public, "", public + tunnel}, "", faraway, byEth0},
		"a specific route appears":    {[]string{public, public + site, public + site}, "", faraway, byEth0},
		"a node inside a full tunnel": {[]string{public + tunnel}, "", faraway, ""},
		"a node inside a VPN":         {[]string{public + vpn}, "", nearby, ""},
		"a node at a private site":    {[]string{public + site}, "", faraway, ""},
	} {
		r, got := new(record), ""
		for _, text := range c.hosts {
			h, scope := describedHost(text), &route.Scope{Interfaces: strings.Fields(cmp.Or(c.allowed, "eth0"))}
			m := membership{addresses: addresses("192.0.2.2"), peers: addresses(c.peer)}
			got = ""
			for _, steered := range new(Tracker).steering(h, r, scope, m).Routes {
				got += fmt.Sprint(h.at(steered.Index).Name, " ", steered.Src)
			}
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
