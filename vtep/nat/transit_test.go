//go:build linux && e2e

package nat

import (
	"net/netip"
	"os"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Without transit, a bridge of the host still carries its own traffic, and Docker's containers still reach the outside.
func TestTransitLeavesBridgesAlone(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	w := newWorld(t)
	ends := []string{linktest.Named(t, "one"), linktest.Named(t, "two")}
	shell(t, w.host, "ip link add vm0 type bridge; ip address add 203.0.113.254/24 dev vm0; ip link set vm0 up")
	for i, netns := range ends {
		shell(t, w.host, "ip link add p%[1]d type veth peer name eth0 netns %[2]s; ip link set p%[1]d master vm0 up", i+1, netns)
		shell(t, netns, "ip address add 203.0.113.%d/24 dev eth0; ip link set eth0 up; ip route add default via 203.0.113.254", i+1)
	}
	shell(t, w.outside, "ip route add 203.0.113.0/24 via %v", hostOutside[0])
	serve(t, ends[1], 80)
	serve(t, w.outside, 80)
	linktest.In(t, w.host, func() {
		const filtered = "net/bridge/bridge-nf-call-iptables"
		if _, err := os.Stat("/proc/sys/" + filtered); err == nil {
			linktest.Setting(t, filtered, "1")
		}
		k := Keeper{NoTransit: Families{IPv4: true, IPv6: true}}
		_, err := k.Apply(w.networks)
		linktest.Must(t, err, k.Close())
		linktest.NFT(t, "flush ruleset\n"+linktest.NFT(t, "list ruleset")) // as an operator saves and restores it
	})
	neighbour := netip.MustParseAddr("203.0.113.2")
	if answer(t, ends[0], "tcp", neighbour, 80) == "" {
		t.Error("the bridge carries nothing")
	}
	if ask(t, ends[0], "tcp", server[0], 80) != "" {
		t.Error("the host routes for the bridge")
	}
	shell(t, w.host, "ip link set vm0 down; ip link set vm0 name docker0; ip link set docker0 up")
	if answer(t, ends[0], "tcp", server[0], 80) == "" {
		t.Error("the host does not route for Docker's containers")
	}
	if ask(t, w.outside, "tcp", neighbour, 80) != "" {
		t.Error("the outside reaches an unpublished port on Docker's bridge")
	}
	shell(t, w.host, "nft 'table ip docker { chain c { type nat hook prerouting priority -100; tcp dport 8080 dnat to %v:80; }; }'", neighbour)
	if answer(t, w.outside, "tcp", hostOutside[0], 8080) == "" {
		t.Error("the outside does not reach a port that Docker publishes")
	}
}
