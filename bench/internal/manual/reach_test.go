//go:build e2e

package manual

import (
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	join       = "overlayctl join --token-file token 192.0.2.1"
	admitAll   = "nft delete table inet filter"
	dropInput  = "nft 'table inet filter { chain input { type filter hook input priority filter; iifname eth0 %s drop; }; }'"
	vxlan      = "udp dport 4789"
	allButOwn  = "ct state { new, untracked }"
	markOfNode = "overlayctl node ls --filter name=%s --format '{{.BehindNat}}' | grep -x %v"
)

// TestReachability follows "Nodes behind NAT" of docs/reference/cluster.md, with filters that translate no address.
func TestReachability(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "ip", "nft", "ping")
	linktest.Must(t, rig.Install())
	dir := t.TempDir()
	lan := rig.Boot(t, rig.Spec{Name: "lan", Dir: dir})
	lan.AddSwitch()
	var hosts []host
	for number := 1; number <= 4; number++ {
		h := host{rig.Boot(t, rig.Spec{Name: fmt.Sprint("h", number), Dir: dir}), t, dir}
		linktest.Must(t, h.Connect(lan, number))
		h.startDaemon()
		hosts = append(hosts, h)
	}
	manager, first, second, late := hosts[0], hosts[1], hosts[2], hosts[3]
	manager.run("overlayctl init; overlayctl network create blue --subnet 10.42.0.0/24; overlayctl token show worker --quiet >token")

	first.Sh(dropInput, vxlan)
	out, err := first.try(join + " --wait --wait-timeout 1s")
	if err == nil || !strings.Contains(out, "open UDP port 4789") || strings.Contains(manager.run("overlayctl node ls"), first.Name) {
		t.Fatalf("a join without a path: %v, %s", err, out)
	}
	first.Sh("cd %s; %s --wait & until overlayctl node ls; do sleep 0.1; done; kill $!; wait $! || true", dir, join)
	manager.Until("! overlayctl node ls | grep %s", first.Name)
	first.Until("! overlayctl node ls")
	if out, err := first.try(join); err != nil || !strings.Contains(out, "no node has answered the path probes") {
		t.Errorf("the same join without --wait: %v, %s", err, out)
	}
	first.Sh("overlayctl leave")
	first.Sh(admitAll)
	for _, h := range []host{first, second} {
		if out := h.run(join + " --wait"); warning.MatchString(out) || strings.Contains(out, "NAT") {
			t.Errorf("a join with open ports: %s", out)
		}
	}

	// The cluster has no hubs, so the operator has to mark one. The other must not hold the version back, and then marks itself.
	first.Sh(dropInput, allButOwn)
	second.Sh(dropInput, allButOwn)
	first.Until("overlayctl node update --behind-nat")

	late.Sh(dropInput, allButOwn)
	if out := late.run(join + " --wait"); !strings.Contains(out, "TCP port 7789") {
		t.Errorf("a join behind a firewall: %s", out)
	}
	late.Sh(admitAll)
	manager.Until(markOfNode, late.Name, false)
	manager.Until(markOfNode, second.Name, true)
	second.Until("(overlayctl doctor || true) | grep 'marked itself'")

	for i, h := range hosts {
		h.Sh("ip netns add c; overlayctl endpoint add blue --netns c --name on-%s --ip 10.42.0.1%d", h.Name, i)
		for other := range i {
			h.Until("ip netns exec c ping -c 1 -W 1 10.42.0.1%d", other)
		}
	}
}
