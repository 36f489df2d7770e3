//go:build e2e

package interop

import (
	"fmt"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
)

// TestUnequalMTUs narrows the path between h1 and h3, so h2 has a larger MTU than h1. Its large packets must reach h1 all the same.
func TestUnequalMTUs(t *testing.T) {
	for name, flags := range map[string][]string{"plain": nil, "encrypted": {"--encrypted"}} {
		t.Run(name, func(t *testing.T) {
			all, _ := members(t, lab.IPv4, 3, nil)
			const narrow = `ip route add $(ip route get %s | head -1 | sed 's/ uid.*//') mtu 1400`
			shell(t, all[0].host, fmt.Sprintf(narrow, all[2].address()))
			shell(t, all[2].host, fmt.Sprintf(narrow, all[0].address()))
			join(t, all, 1)
			all[0].ctl(append([]string{"network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd00:42::/64"}, flags...)...)
			containers := attach(t, all)
			meet(t, containers)
			server, client := containers[0], containers[1]
			settled(t, "a smaller MTU on h1 alone", func() (bool, string) {
				small, large := shellIn(t, server, "ip link show eth0"), shellIn(t, client, "ip link show eth0")
				return strings.Contains(small, "mtu 13") && strings.Contains(large, "mtu 14"), small + large
			})

			// The first one comes before the client has learned the MTU, so h1 has to fragment it.
			for _, ping := range []string{
				"-M dont -s 3000 " + server.ip.String(),
				"-M want -s 1360 " + server.ip.String(),
				"-M want -s 1360 " + server.six(t).String(),
			} {
				settled(t, "a reply to ping "+ping, func() (bool, string) {
					text := shellIn(t, client, "ping -c 1 -W 1 "+ping+" || true")
					return strings.Contains(text, " 1 received"), text
				})
			}
		})
	}
}
