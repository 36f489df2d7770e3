package uplink

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

func TestLANs(t *testing.T) {
	h := describedHost(public + vpn + "lo loopback 127.0.0.1/8; eth1 device 203.0.113.2/24 203.0.113.3/24; docker0 bridge 172.17.0.1/16")
	r := &record{Links: []link{{Name: "eth1"}}}
	for name, c := range map[string]struct {
		scope *route.Scope
		want  string
	}{
		"a NIC":    {&route.Scope{Interfaces: []string{"eth0"}}, "map[eth0:[192.0.2.2/24 2001:db8::2/64]]"},
		"a VPN":    {&route.Scope{Interfaces: []string{"vpn0"}}, "map[]"},
		"a prefix": {listed(h, route.Allowed{Prefixes: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}), "map[eth0:[192.0.2.2/24]]"},
		"any":      {nil, "map[eth1:[203.0.113.2/24]]"},
	} {
		if got := fmt.Sprint(lans(h.devices, r, c.scope)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
