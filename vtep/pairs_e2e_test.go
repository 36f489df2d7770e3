//go:build e2e

package vtep

import (
	"os/exec"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Where a firewall drops UDP without a checksum over IPv6, packets pass userspace until it stops.
func TestPairsNeedZeroChecksums(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nft: install nftables")
	}
	p := newPair(t)
	hosts := p.startBoth(t, "IPv6")
	p.enter(t, 0)
	ping := func() { echo(t, overlay(1)) }
	bothFast(hosts, ping)
	nft := func(rules string) {
		t.Helper()
		if out, err := exec.Command("nft", rules).CombinedOutput(); err != nil {
			t.Fatalf("nft %s: %v: %s", rules, err, out)
		}
	}
	nft("table netdev strict { chain out { type filter hook egress device eth0 priority 0; udp checksum 0 drop; }; }")
	linktest.Await(t, "answer by the slow path", func() bool {
		return echoes(t, overlay(1), 100*time.Millisecond) && hosts[0].network().Pairs == 0
	})
	nft("delete table netdev strict")
	bothFast(hosts, ping)
}
