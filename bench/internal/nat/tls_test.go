//go:build e2e

package nat

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/bench/internal/stats"
	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const blockedUDP = `
sites:
  - {name: guests, nat: keep-ports, outside: 198.51.100.1/29}
  - {name: home1, nat: keep-ports, outside: 198.51.100.9/29}
hosts:
  - {name: server, cluster: manager, underlay: [192.0.2.1/28]}
  - {name: cafe, cluster: worker, underlay: [192.168.1.10/24], behind: guests}
  - {name: home, cluster: worker, underlay: [192.168.1.10/24], behind: home1}
  - {name: office, cluster: worker, underlay: [192.0.2.17/28]}
`

const (
	routerDropsUDP = `nft 'table ip noudp { chain forward { type filter hook forward priority filter; meta l4proto udp drop; }; }'`
	hostDropsVXLAN = `nft 'table ip noudp { chain in { type filter hook input priority filter; iifname eth0 udp dport 4789 drop; }
		chain out { type filter hook output priority filter; oifname eth0 udp dport 4789 drop; }; }'`
	passUDP = "nft delete table ip noudp"
)

// TestBlockedUDP has a router that drops UDP from the start, and a host whose own firewall does so later.
func TestBlockedUDP(t *testing.T) {
	c := newCluster(t, blockedUDP)
	server, cafe, home, office := c.nodes[0], c.node("cafe"), c.node("home"), c.node("office")
	c.prepare("attach", func(t *testing.T) {
		c.rejoin(t, cafe, "192.0.2.1", func() { sh(t, c.Site("guests"), routerDropsUDP) })
		c.attach(t)
	})
	c.step("by the router", func(t *testing.T) {
		t.Log("on TLS after", awaitTLS(t, cafe, server, true), awaitTLS(t, server, cafe, true))
		for _, other := range []*node{server, home, office} {
			carries(t, cafe, other)
		}
		c.hasFullMTU(t)
	})
	c.step("visible", func(t *testing.T) {
		cafe.says(t, "peers", "node server, direct over TLS: probes over UDP port 4789 get no answer", "node home, relayed by server over TLS")
		home.says(t, "peers", "node cafe, relayed by server: the relay reaches it only by their TLS connection")
		server.says(t, "explain server-p cafe-p", "the path is the TLS connection", "the reply comes back the same way")
		cafe.says(t, "explain cafe-e home-e", "relayed by server, over the TLS connection", "the reply comes back the same way")
		cafe.finds(t, "does not pass UDP port 4789")
	})
	c.step("by the host", func(t *testing.T) {
		awaitFastPath(t, office, server)
		sh(t, &office.Namespace, hostDropsVXLAN)
		t.Log("on TLS after", awaitTLS(t, office, server, true))
		for _, other := range []*node{server, home, cafe} {
			carries(t, office, other)
		}
		c.hasFullMTU(t)
		office.finds(t, "its own firewall drops incoming packets to UDP port 4789", "a TLS connection carries")
	})
	c.step("back to UDP", func(t *testing.T) {
		sh(t, c.Site("guests"), passUDP)
		sh(t, &office.Namespace, passUDP)
		for _, n := range []*node{cafe, office} {
			t.Log(n.Name(), "is on UDP after", awaitTLS(t, n, server, false), awaitTLS(t, server, n, false))
		}
		awaitPath(t, cafe, office, direct)
		awaitFastPath(t, office, server)
	})
}

// awaitTLS waits until a packet passes, and the first node says whether it sends it by TLS.
func awaitTLS(t testing.TB, from, to *node, want bool) time.Duration {
	t.Helper()
	return await(t, fmt.Sprintf("TLS from %s to %s to be %v", from.Name(), to.Name(), want), func(ctx context.Context) error {
		pingErr := ping(ctx, from, to, plain, 0, 100)
		p, err := from.peer(ctx, to)
		if err == nil && p.GetTls() != want {
			err = fmt.Errorf("%s has %v", from.Name(), p)
		}
		return errors.Join(pingErr, err)
	})
}

// hasFullMTU checks that all containers have the MTU that follows from an underlay of 1500 bytes.
func (c *cluster) hasFullMTU(t *testing.T) {
	t.Helper()
	for _, n := range c.nodes {
		size, err := n.on(plain).MTU("eth0")
		if err != nil || size != 1450 {
			t.Errorf("the container on %s has an MTU of %d: %v", n.Name(), size, err)
		}
	}
}

// finds waits until the output of doctor has all these texts, whatever its exit code.
func (n *node) finds(t *testing.T, wants ...string) {
	t.Helper()
	rig.Await(t, "doctor on "+n.Name(), func() error {
		out, _ := rig.Try("overlayctl --socket "+n.Socket()+" doctor || true", "nsenter", "--net=/run/netns/"+n.NetNS())
		for _, want := range wants {
			if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
				return fmt.Errorf("%q is missing in\n%s", want, out)
			}
		}
		return nil
	})
}

const relayedAndBlocked = `
sites:
  - {name: open1, nat: random-ports, outside: 198.51.100.1/29}
  - {name: open2, nat: random-ports, outside: 198.51.100.9/29}
  - {name: closed1, nat: random-ports, outside: 198.51.100.17/29}
  - {name: closed2, nat: random-ports, outside: 198.51.100.25/29}
hosts:
  - {name: server, cluster: manager, underlay: [192.0.2.1/28]}
  - {name: udp1, cluster: worker, underlay: [192.168.1.10/24], behind: open1}
  - {name: udp2, cluster: worker, underlay: [192.168.1.10/24], behind: open2}
  - {name: tls1, cluster: worker, underlay: [192.168.1.10/24], behind: closed1}
  - {name: tls2, cluster: worker, underlay: [192.168.1.10/24], behind: closed2}
`

// BenchmarkTLS compares one TCP flow through a relay over TLS with one over UDP. Each iteration is a round, in a random order.
func BenchmarkTLS(b *testing.B) {
	c := newCluster(b, relayedAndBlocked)
	for _, site := range []*testbed.Namespace{c.Site("closed1"), c.Site("closed2")} {
		sh(b, site, routerDropsUDP)
	}
	c.createNetworks(b)
	attachContainers(b, c.nodes...)
	udp1, udp2, tls1, tls2 := c.node("udp1"), c.node("udp2"), c.node("tls1"), c.node("tls2")
	paths := []struct {
		name     string
		from, to *node
	}{{"udp", udp1, udp2}, {"tls-up", tls1, udp2}, {"tls-down", udp1, tls2}, {"tls-both", tls1, tls2}}
	for _, p := range paths {
		awaitTLS(b, p.from, p.to, p.from == tls1)
	}
	pairs := map[string][]stats.Pair{}
	for b.Loop() {
		for _, network := range networks {
			rates := make([]float64, len(paths))
			for _, i := range rand.Perm(len(paths)) {
				rates[i] = gigabits(b, paths[i].from, paths[i].to, network)
			}
			for i := 1; i < len(paths); i++ {
				name := network + "/" + paths[i].name
				pairs[name] = append(pairs[name], stats.Pair{Subject: rates[i], Baseline: rates[0]})
			}
		}
	}
	for _, network := range networks {
		for _, p := range paths[1:] {
			name := network + "/" + p.name
			var subject, baseline []float64
			for _, pair := range pairs[name] {
				subject, baseline = append(subject, pair.Subject), append(baseline, pair.Baseline)
			}
			ratio := stats.PairedRatio(pairs[name])
			b.Logf("%-18s %.2f Gb/s, UDP relay %.2f Gb/s, ratio %.2f [%.2f, %.2f]",
				name, median(subject), median(baseline), ratio.Value, ratio.Low, ratio.High)
		}
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// gigabits returns the throughput of one TCP flow.
func gigabits(b *testing.B, from, to *node, network string) float64 {
	r, err := load.TCP(b.Context(), load.TCPConfig{
		From: from.on(network), To: to.on(network), Address: to.address(network), Warmup: 500 * time.Millisecond, Duration: 2 * time.Second,
	})
	linktest.Must(b, err)
	return r.Forward.BitsPerSecond() / 1e9
}
