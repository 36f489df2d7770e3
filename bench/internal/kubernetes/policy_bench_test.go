//go:build e2e

package kubernetes

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// BenchmarkKubernetesPolicy measures one pair of pods on two nodes in three states: the cluster has no policy, policies select only their
// neighbours, and policies select them in both directions. It reports the medians of the ratios to the first state.
func BenchmarkKubernetesPolicy(b *testing.B) {
	c := newCluster(b, cmp.Or(os.Getenv("OVERLAYD_PROXY"), "iptables"))
	n1, n2 := c.boot(b, 1, 1), c.boot(b, 2, 2)
	sh(b, "kubectl apply -f %s", manifest)
	c.settled(b)
	g := c.emptyGrid(b)
	for _, namespace := range []string{"x", "y"} {
		g.createNamespace(b, namespace, nil)
		g.join(b, g.createPod(b, namespace, "a", policy.Labels{}, n1), g.createPod(b, namespace, "b", policy.Labels{}, n2))
	}
	from, to := g.member("xa"), g.member("xb")
	const rule = "[{podSelector: {}}], ports: [{port: 1024, endPort: 65535}]"
	const spec = " {podSelector: {}, ingress: [{from: " + rule + "}], egress: [{to: " + rule + "}]}"
	const rounds, duration = 15, 250 * time.Millisecond
	states, ratios := [][]string{nil, {"y" + spec}, {"x" + spec}}, map[string][]float64{}
	for round := range rounds {
		var rates [3][2]float64
		for k := range states {
			state := (round + k) % len(states)
			g.only(b, states[state]...)
			stream, err := load.TCP(b.Context(), load.TCPConfig{From: from, To: to, Address: to.ips[0], Duration: duration})
			opened, failed := load.Connect(b.Context(), load.ConnectConfig{From: from, To: to, Address: to.ips[0], Duration: duration})
			linktest.Must(b, err, failed)
			rates[state] = [2]float64{stream.Forward.BitsPerSecond(), opened.Rate()}
		}
		for i, state := range []string{"beside", "selected"} {
			for k, what := range []string{"throughput", "connections"} {
				unit := fmt.Sprint(state, "-", what)
				ratios[unit] = append(ratios[unit], rates[i+1][k]/rates[0][k])
			}
		}
	}
	b.ReportMetric(0, "ns/op")
	for unit, all := range ratios {
		slices.Sort(all)
		b.ReportMetric(all[rounds/2], unit)
		b.Logf("%s ranges from %.2f to %.2f", unit, all[0], all[rounds-1])
	}
}
