//go:build e2e

package edge

import (
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestJoinDuringAnUpgrade mixes this code with release 0.6.0, whose manager tests only a host with a translated address.
func TestJoinDuringAnUpgrade(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "ip", "nft", "ping")
	old, err := programtest.Release("9778c8dd")
	linktest.Must(t, err)
	for name, release := range map[string]struct{ manager, workers string }{"old manager": {manager: old}, "old workers": {workers: old}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, world := &cluster{t: t}, newInternet(t)
			defer c.describeFailure()
			add := func(p sitePlan, programs string) *site {
				s := world.addSite(len(c.sites), p)
				c.sites = append(c.sites, s)
				s.leaveChecksumsOpen()
				_, err := s.StartDaemon(rig.DaemonSpec{Programs: programs})
				linktest.Must(t, err)
				return s
			}
			manager := add(sitePlan{families: dualStack, router: open}, release.manager)
			manager.Sh(`overlayctl init; overlayctl network create blue --subnet 10.42.0.0/24 --encrypted
				overlayctl token show worker --quiet >worker.token`)
			for _, p := range []sitePlan{
				{families: dualStack, router: open},
				{families: onlyIPv6, router: keepsPorts, lastByte: 10},
				{families: onlyIPv4, router: randomPorts, lastByte: 10},
			} {
				if release.workers == old && p.families == onlyIPv6 {
					continue // that release answers no call back without NAT
				}
				worker := add(p, release.workers)
				worker.Sh("overlayctl join --token-file worker.token %s:7789", manager.dnsName())
				manager.Until("overlayctl node ls --filter name=%s --format '{{.BehindNat}}' | grep -x %v", worker.Name, p.router != open)
			}
			for i, s := range c.sites {
				s.Until("overlayctl network inspect blue")
				s.Sh("ip netns add c; overlayctl endpoint add blue --netns c --ip %v", containerAddress(i))
				for other := range i {
					s.Until("ip netns exec c ping -c1 -W1 %v", containerAddress(other))
				}
			}
		})
	}
}

// leaveChecksumsOpen turns checksum offload on along a site's line. Release 0.6.0 sends wrong checksums through NAT without it.
func (s *site) leaveChecksumsOpen() {
	on := map[string]bool{"checksum": true}
	linktest.Must(s.world.t, s.SetOffloads("eth0", on), s.gateway.SetOffloads("lan", on), s.gateway.SetOffloads("wan", on),
		s.world.SetOffloads(s.gateway.Name, on))
}
