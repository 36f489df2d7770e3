//go:build e2e

package edge

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The manager is at home behind forwarded ports. The worker has the same private address, and joins by the router's address.
func TestManagerAtHome(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "ip", "nft", "ping")
	c, world := &cluster{t: t}, newInternet(t)
	manager := world.addSite(0, sitePlan{families: dualStack, router: forwarding, lastByte: 10})
	worker := world.addSite(1, sitePlan{families: onlyIPv4, router: randomPorts, lastByte: 10})
	c.sites = []*site{manager, worker}
	t.Cleanup(c.describeFailure)
	c.start(manager)
	c.start(worker)
	prints := func(s *site, command, want string) {
		t.Helper()
		if out := s.Sh("{ %s; } 2>&1 | tr -s '\\n ' ' '", command); !strings.Contains(out, want) {
			t.Errorf("%s on %s lacks %q: %s", command, s.Name, want, out)
		}
	}

	prints(manager, "overlayctl init --advertise "+manager.dnsName(), manager.dnsName()+":7789")
	manager.Sh("overlayctl network create blue --subnet 10.42.0.0/24; overlayctl token show worker --quiet >worker.token")
	prints(worker, "overlayctl join --token-file worker.token 192.0.2.1:7789", "the unencrypted network blue")
	for i, s := range c.sites {
		s.Sh("ip netns add c; overlayctl endpoint add blue --netns c --ip %v", containerAddress(i))
	}
	ping := "ip netns exec c ping -c1 -W1 " + containerAddress(0).String()
	worker.Until("%s", ping)
	for _, s := range c.sites {
		prints(s, "overlayctl doctor", "network blue has members on both sides of the public internet")
	}
	prints(manager, "overlayctl cluster update --encrypt-networks", "network blue stays unencrypted")
	prints(worker, "overlayctl network create red --encrypted=false || true", "encrypts every new network")
	prints(worker, "overlayctl network create red; overlayctl network inspect red", "encrypted yes")

	// The worker has typed no name, so it has to find the one that the manager advertises, also after a restart.
	manager.renumber()
	linktest.Must(t, worker.daemon.Stop())
	c.start(worker)
	worker.Until("overlayctl node inspect h1 | grep 192.0.2.%d", manager.number)
	worker.Until("%s", ping)
}
