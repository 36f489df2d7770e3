//go:build e2e

package vtep

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Egress and the traffic between the containers of one host do not pass the bridge, which here drops all TCP and UDP.
//
//test:stock
func TestLocalTrafficSkipsTheBridge(t *testing.T) {
	linktest.Need(t, "nft")
	for _, encrypted := range []bool{false, true} {
		t.Run(fmt.Sprint("encrypted ", encrypted), func(t *testing.T) {
			c := newCluster(t)
			network := sandboxed(0)
			network.Sealed = encrypted
			h := c.replace(t, 0, network)
			gateway, neighbour := hostPort(0), endpoint(2, linktest.Named(t, "neighbour"))
			neighbour.Gateways = addressesOf(gateway.Addresses) // container 0 has the configured gateway
			h.must(request{Op: "attach", Name: "blue", Attach: &gateway})
			h.must(request{Op: "attach", Name: "blue", Attach: &neighbour})
			inNeighbour := func(f func()) { linktest.In(t, neighbour.NetNS, f) }
			inNeighbour(func() { linktest.Serve(t, 80) })
			c.on(t, 1)(func() { linktest.Serve(t, 80) })
			c.inSandbox(t, 0, func() {
				linktest.NFT(t, "table bridge test { chain c { type filter hook forward priority 0; meta l4proto { tcp, udp } drop; }; }")
			})
			for family, inside := range map[string]func(int) netip.Addr{"IPv4": inside4, "IPv6": inside6} {
				host, server := underlays[family][0], underlays[family][1]
				for _, protocol := range []string{"tcp", "udp"} {
					speaks(t, c.within(t, 0), protocol, inside(2), 80, inside(0))
					speaks(t, c.within(t, 0), protocol, server, 80, host)
					speaks(t, inNeighbour, protocol, server, 80, host)
				}
			}
		})
	}
}
