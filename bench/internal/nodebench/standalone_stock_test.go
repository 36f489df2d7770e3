//go:build stock

package nodebench

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/testbed"
)

// TestKernelTunnels measures the tunnels that small kernels lack. The router counts each one's packets. It drops what exceeds the MTU
// and all fragments, so the largest datagram that arrives proves the overhead.
func TestKernelTunnels(t *testing.T) {
	tunnels := map[string]string{
		"geneve": "udp dport 7803", "gre": "meta l4proto 47", "ipip": "meta l4proto 4", "wireguard": "udp dport 7804",
	}
	for name, c := range map[string]struct {
		change   func(*testbed.Scenario)
		flags    string
		payloads map[string]float64
	}{
		"IPv4": {nil, "", map[string]float64{"geneve": 1422, "gre": 1444, "ipip": 1452, "wireguard": 1412}},
		"IPv6": {overIPv6, " --reverse", map[string]float64{"geneve": 1402, "gre": 1416, "ipip": 1432, "wireguard": 1392}},
	} {
		t.Run(name, func(t *testing.T) {
			l := plainHosts(t, c.change)
			l.loadTunnelModules()
			rules := "add table inet f ; add chain inet f c { type filter hook prerouting priority -450 ; } ; " +
				"add rule inet f c ip frag-off & 0x3fff != 0 drop ; add rule inet f c exthdr frag exists drop"
			for tunnel, match := range tunnels {
				rules += fmt.Sprintf(" ; add rule inet f c %s meta length > 1480 counter comment %s-full", match, tunnel)
			}
			l.run("router", "nft -- "+rules)
			to := l.listen("")
			r := l.measure(to, "--rounds 1 --rate 1M --workloads size-mtu --contenders geneve,gre,ipip,wireguard"+c.flags)
			l.finish(to.process, 0, "")
			if why := warningAbout(r, "kernel"); why != "" {
				t.Error(why)
			}
			counters := l.run("router", "nft list table inet f")
			for tunnel, want := range c.payloads {
				if got := r.Result(tunnel, "size-mtu", "size"); got == nil || got.Median != want {
					t.Errorf("%s carried %+v bytes, want %v", tunnel, got, want)
				}
				if !regexp.MustCompile(`packets [1-9]\d* .*` + tunnel + "-full").MatchString(counters) {
					t.Errorf("the router has seen no full packet of %s:\n%s", tunnel, counters)
				}
			}
		})
	}
}

// TestIPIPInUse has a device as Calico's, whose packets a second tunnel would take.
func TestIPIPInUse(t *testing.T) {
	l := plainHosts(t, nil)
	l.loadTunnelModules()
	l.run("h2", "ip link set tunl0 up")
	r := l.measure(l.listen(""), "--rounds 1 --workloads rtt-tcp --contenders ipip")
	if why := warningAbout(r, "ipip"); !strings.Contains(why, "would take the packets of tunl0") {
		t.Errorf("warnings: %q", r.Warnings)
	}
}
