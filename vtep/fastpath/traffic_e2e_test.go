//go:build e2e

package fastpath

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestInnerMark checks that outer datagrams do not inherit the inner packet's mark, which a rule routes to a missing
// router.
func TestInnerMark(t *testing.T) {
	h := newHosts(t, plainTAP, plainTAP)
	h[here].enter(t)
	linktest.NFT(t, "table ip marks { chain out { type filter hook output priority 0; oifname tap0 meta mark set 7; }; }")
	rule := netlink.NewRule()
	rule.Mark, rule.Table = 7, 100
	linktest.Must(t, netlink.RuleAdd(rule), netlink.RouteAdd(&netlink.Route{
		Table: rule.Table, LinkIndex: h[here].eth0, Dst: netlink.NewIPNet(h[there].outer.AsSlice()), Gw: net.IPv4(192, 0, 2, 99),
	}))
	ping(t, h[here], h[there].inner[0], 100, false)
}
