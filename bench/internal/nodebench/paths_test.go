//go:build e2e

package nodebench

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/testbed"
)

const brief = "--rounds 1 --duration 400ms --rate 50M "

// TestPaths measures all contenders over the underlays on which a naive benchmark hangs.
func TestPaths(t *testing.T) {
	for name, c := range map[string]struct {
		change             func(*testbed.Scenario)
		underlay, overlayd float64 // the largest UDP payload
	}{
		"narrow": {func(sc *testbed.Scenario) { sc.Router = testbed.RouterSpec{MTU: 1300, DropICMP: testbed.DropAll} }, 1272, 1222},
		"NAT": {func(sc *testbed.Scenario) {
			for i := range sc.Hosts {
				sc.Hosts[i].Floating.Addr = netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})
			}
		}, 1472, 1422},
		"IPv6 without networks": {func(sc *testbed.Scenario) {
			sc.Networks = nil
			for i := range sc.Hosts {
				sc.Hosts[i].Underlay = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("2001:db8:%d::1/64", i+1))}
			}
		}, 1452, 1402},
	} {
		t.Run(name, func(t *testing.T) {
			l := up(t, c.change)
			r := l.bench(brief + "--workloads tcp-4,size-mtu")
			if len(r.Warnings) > 0 || len(r.Contenders) != 5 {
				t.Fatalf("contenders %v, warnings %q", r.Contenders, r.Warnings)
			}
			for contender, want := range map[string]float64{"underlay": c.underlay, "kernel": c.overlayd, "overlayd": c.overlayd} {
				if got := r.Result(contender, "size-mtu", "size").Median; got != want {
					t.Errorf("%s sent %v bytes, want %v", contender, got, want)
				}
			}
			l.awaitClean("h1", "h2")
		})
	}
}

// TestFirewall has only the ports of the cluster open, and follows the advice.
func TestFirewall(t *testing.T) {
	l := up(t, nil)
	l.run("h2", "nft add table inet f ; add chain inet f in { type filter hook input priority 0 ; } ; add rule inet f in udp dport 7800-7801 drop")
	r := l.bench(brief + "--workloads rtt-tcp")
	if w := r.Warnings; len(w) != 2 || !strings.Contains(w[0], "UDP port 7800 of h2") || !strings.Contains(w[1], "--kernel-port") || r.Result("overlayd", "rtt-tcp", "p99") == nil {
		t.Fatalf("warnings %q, results %v", w, r.Results)
	}
	if r = l.bench(brief + "--workloads tcp-1 --contenders underlay --port 7802 --kernel-port 4789"); len(r.Warnings) > 0 {
		t.Fatal(r.Warnings)
	}
	l.awaitClean("h1", "h2")
}

// TestBenchLimits sets up one limit at a time, which a run must name. The run has three short rounds, or with OVERLAYD_SOAK the
// default length.
//
//test:soak
//test:alone
func TestBenchLimits(t *testing.T) {
	for _, c := range []struct {
		name           string
		change         func(*testbed.Scenario)
		place, command string
		flags          string
		kind, fix      string
	}{
		{name: "tbf", place: "h1", command: "tc qdisc add dev eth0 root tbf rate 50mbit burst 64k latency 20ms", kind: "link", fix: "tbf qdisc on h1"},
		{name: "TSO", place: "h1", command: "ethtool -K eth0 tso off gso off", kind: "offload", fix: "On h1: ethtool -K eth0 tx on tx-generic-segmentation on tx-tcp-segmentation on"},
		{name: "GRO", place: "h2", command: "ethtool -K eth0 gro off", kind: "offload", fix: "On h2: ethtool -K eth0 rx-gro on"},
		{name: "fast path", change: func(sc *testbed.Scenario) { sc.Hosts[1].Overlayd.Disable = []string{"fast-path"} }, kind: "fast_path", fix: "--disable"},
		{name: "MTU", change: func(sc *testbed.Scenario) { sc.Hosts[1].MTU = 1000 }, kind: "mtu", fix: "on h2: ip link set eth0 mtu"},
		{name: "loss", place: "router", flags: "--workloads tcp-4,loss", kind: "loss", fix: "doctor",
			command: "nft add table inet f ; add chain inet f c { type filter hook forward priority 0 ; } ; add rule inet f c ip daddr 198.51.100.1 udp dport 4789 numgen inc mod 100 99 drop"},
		{name: "rate", flags: "--rate 40M", kind: "rate", fix: "--rate"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := up(t, c.change)
			if c.command != "" {
				l.run(c.place, c.command)
			}
			if os.Getenv("OVERLAYD_SOAK") == "" {
				c.flags += " --rounds 3 --duration 500ms --contenders overlayd --workloads tcp-4"
			}
			r := l.bench(c.flags)
			found := r.Overview.Bottlenecks
			if len(found) == 0 || found[0].Kind != c.kind || !strings.Contains(found[0].Fix, c.fix) {
				t.Fatalf("found %v, want %s with %q; results: %v", found, c.kind, c.fix, r.Results)
			}
			if _, fix, ok := strings.Cut(found[0].Fix, ": ethtool"); ok {
				l.run(c.place, "ethtool"+fix)
			}
			if c.kind == "rate" && r.Overview.LinkRate > 0.08 {
				t.Errorf("%v Gb/s crossed the wire", r.Overview.LinkRate)
			}
		})
	}
}
