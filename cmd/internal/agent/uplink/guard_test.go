package uplink

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

func TestGuard(t *testing.T) {
	h, tracker := describedHost(public+vlan), &Tracker{cfg: Config{Port: func() uint16 { return 4789 }}}
	for want, s := range map[string]*route.Scope{
		"4789 [eth1] [] [] [203.0.113.1]":         {Interfaces: []string{"eth1"}, Exempt: addresses(faraway)},
		"4789 [eth1] [eth1] [198.51.100.0/24] []": listed(h, route.Allowed{Prefixes: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}}),
	} {
		u := tracker.guard(h.devices, nil, s, membership{})
		if got := fmt.Sprint(u.VXLANPort, u.Interfaces, u.Limited, u.Prefixes, u.Exempt); got != want {
			t.Errorf("the rule gets %s, want %s", got, want)
		}
	}
}
