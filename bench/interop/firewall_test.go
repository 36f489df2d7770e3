//go:build e2e

package interop

import (
	"fmt"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A host's firewall that closes the VXLAN port stops the fast path too, although its packets pass no chain.
func TestHostFirewallStopsTheFastPath(t *testing.T) {
	root(t)
	linktest.Need(t, "nft")
	for _, outer := range []lab.Family{lab.IPv4, lab.IPv6} {
		t.Run(fmt.Sprint(outer), func(t *testing.T) {
			d := newDuo(t, outer, nil)
			firewall := func(hook, rules string) {
				shellIn(t, d.worker.host, "nft 'table inet fw; delete table inet fw; table inet fw { chain c { type filter hook "+hook+" priority 0; "+rules+" }; }'")
			}
			awaitSilence := func(why string) {
				t.Helper()
				settled(t, "pings to fail "+why, func() (bool, string) {
					r, err := load.Ping(within(t), load.PingConfig{From: d.plain[0], To: d.plain[1].ip, Count: 3, Timeout: 300 * time.Millisecond})
					return r.Sent == 3 && r.Received == 0, fmt.Sprintf("%+v, %v", r, err)
				})
			}
			for _, hook := range []string{"input", "output"} {
				d.awaitFastPath(t)
				firewall(hook, "udp dport 4789 drop;")
				awaitSilence("with the port closed in " + hook)
				// A firewall that needs conntrack does not cost the fast path.
				firewall(hook, "udp dport 4789 ct state new accept; udp dport 4789 drop;")
			}
			d.awaitFastPath(t)
		})
	}
}
