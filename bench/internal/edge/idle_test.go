//go:build soak

package edge

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestIdleWorker counts the bytes of all IP packets that pass the router of a worker behind NAT. The cluster has three managers, and a
// container on each node.
func TestIdleWorker(t *testing.T) {
	const (
		settling   = 90 * time.Second
		counting   = 5 * time.Minute
		mostPerDay = 25 // MB
	)
	manager, home := sitePlan{families: onlyIPv4, router: open}, sitePlan{families: onlyIPv4, router: keepsPorts, lastByte: 10}
	c := newCluster(t, []sitePlan{manager, manager, manager, home}, 3)
	doctortest.AtEnd(t, func() []string { return []string{c.sites[0].Socket()} })
	traffic := c.startTraffic()
	allTalk := func() error { return traffic.talk(traffic.pairs) }
	rig.Await(t, "all containers to talk", allTalk)
	traffic.newRound(true)
	time.Sleep(settling)

	ports := []string{"tcp 7789", "tcp 7790", "udp 7790", "udp 4789", "other"}
	router := c.sites[3].gateway
	router.Sh("nft -f - <<'END'\n%s\nEND", counters(ports))
	began := time.Now()
	time.Sleep(counting)
	perDay := func(counter string) float64 {
		var bytes float64
		_, err := fmt.Sscan(router.Sh(`nft list counter inet traffic %s | grep -o 'bytes [0-9]*' | cut -d' ' -f2`, counter), &bytes)
		linktest.Must(t, err)
		return bytes / 1e6 * 24 / time.Since(began).Hours()
	}
	var total float64
	for i, port := range ports {
		up, down := perDay(fmt.Sprint("up", i)), perDay(fmt.Sprint("down", i))
		t.Logf("%-8s %7.2f MB a day up, %7.2f down", port, up, down)
		total += up + down
	}
	t.Logf("in all   %7.2f MB a day", total)
	if total > mostPerDay {
		t.Errorf("an idle worker uses %.1f MB a day, want at most %d", total, mostPerDay)
	}

	// Silence must not have cost the membership or the paths.
	linktest.Must(t, c.allReady())
	traffic.newRound(false)
	linktest.Must(t, rig.Retry(recovery, allTalk))
}

// counters returns a table that counts each forwarded packet once, before the router's filter. A port may be at either end.
func counters(ports []string) string {
	var named, rules strings.Builder
	for direction, from := range map[string]string{"up": "lan", "down": "wan"} {
		for i, port := range ports {
			fmt.Fprintf(&named, "counter %s%d {}\n", direction, i)
			matches := []string{""}
			if protocol, number, ok := strings.Cut(port, " "); ok {
				matches = []string{protocol + " dport " + number, protocol + " sport " + number}
			}
			for _, match := range matches {
				fmt.Fprintf(&rules, "iifname %s %s counter name %s%d accept\n", from, match, direction, i)
			}
		}
	}
	return fmt.Sprintf("table inet traffic {\n%schain count { type filter hook forward priority filter - 1;\n%s}\n}", &named, &rules)
}
