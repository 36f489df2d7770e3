//go:build e2e

package interop

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// BenchmarkPolicy compares pairs of containers, on two hosts and on one, with a pair on a network without policies. Run it with -benchtime 1x.
func BenchmarkPolicy(b *testing.B) {
	hosts := costCluster(b, 2)
	type pair struct {
		ends [2]*link.Namespace
		to   netip.Addr
	}
	add := func(network, name string, hosts ...*measured) (p pair) {
		for i, d := range hosts {
			netns := d.container()
			res, err := d.client.AddEndpoint(b.Context(), &overlaydv1.AddEndpointRequest{Network: network, Netns: netns, Name: fmt.Sprint(name, i)})
			linktest.Must(b, err)
			p.ends[i], err = link.OpenNamespace(netns)
			linktest.Must(b, err)
			b.Cleanup(func() { p.ends[i].Close() })
			p.to = netip.MustParseAddr(res.Endpoint.Ips[0])
		}
		return p
	}
	for _, kind := range []string{"plain", "encrypted", "one-host"} {
		encrypted, server := kind == "encrypted", hosts[1]
		if kind == "one-host" {
			server = hosts[0]
		}
		open, policed := kind+"-open", kind+"-policed"
		for _, name := range []string{open, policed} {
			_, err := hosts[0].client.CreateNetwork(b.Context(), &overlaydv1.CreateNetworkRequest{Name: name, Encrypted: encrypted})
			linktest.Must(b, err)
		}
		_, err := hosts[0].client.ApplyPolicies(b.Context(), &overlaydv1.ApplyPoliciesRequest{File: []byte("network: " + policed + `
policies:
  - {name: server, select: server1, ingress: [{from: [server0], ports: [1024-65535]}]}
  - {name: both0, select: both0, ingress: [], egress: [{to: [both1], ports: [1024-65535]}]}
  - {name: both1, select: both1, ingress: [{from: [both0], ports: [1024-65535]}], egress: []}`)})
		linktest.Must(b, err)
		// A policy selects neither end, the server's ingress, or both directions of both ends.
		names, pairs := []string{"beside", "server", "both"}, []pair{add(open, "open", hosts[0], server)}
		for _, name := range names {
			pairs = append(pairs, add(policed, name, hosts[0], server))
		}
		rates := func(p pair, duration time.Duration) ([2]float64, error) {
			stream, err := load.TCP(b.Context(), load.TCPConfig{From: p.ends[0], To: p.ends[1], Address: p.to, Duration: duration})
			if err != nil {
				return [2]float64{}, err
			}
			opened, err := load.Connect(b.Context(), load.ConnectConfig{From: p.ends[0], To: p.ends[1], Address: p.to, Duration: duration})
			return [2]float64{stream.Forward.BitsPerSecond(), opened.Rate()}, err
		}
		for _, p := range pairs {
			linktest.Await(b, "the pair to talk", func() bool { _, err := rates(p, 100*time.Millisecond); return err == nil })
		}
		b.Run(kind, func(b *testing.B) {
			const rounds = 15
			ratios := map[string][]float64{}
			for round := range rounds {
				got := make([][2]float64, len(pairs))
				for k := range pairs {
					i := (round + k) % len(pairs)
					got[i], err = rates(pairs[i], 200*time.Millisecond)
					linktest.Must(b, err)
				}
				for i, name := range names {
					for k, what := range []string{"-throughput", "-connections"} {
						ratios[name+what] = append(ratios[name+what], got[i+1][k]/got[0][k])
					}
				}
			}
			for unit, all := range ratios {
				slices.Sort(all)
				report(b, all[rounds/2], unit)
			}
		})
	}
}
