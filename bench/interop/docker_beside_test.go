//go:build soak

package interop

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Limits relative to Docker's overlay. They are looser than the results in performance.md, because the machine may be
// busy.
const (
	longestStart    = 1.2
	leastThroughput = 0.8
)

const besideRounds = 3

// TestBesideDockersOverlay alternates between overlayd and Docker's overlay driver on the same engines. It compares the
// time to start 20 containers at once, and the throughput between two.
func TestBesideDockersOverlay(t *testing.T) {
	hosts := dockers(t, 2, nil)
	join(t, []*member{hosts[0].member, hosts[1].member}, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	for _, h := range hosts {
		h.has(network)
	}
	swarm(t, hosts)
	const plain = "plain"
	networks := []string{network, plain}
	hosts[0].docker("network", "create", "--driver", "overlay", "--attachable", "--subnet", "10.50.0.0/24", plain)
	for _, n := range networks {
		for _, h := range hosts {
			h.sleeper("peer-"+n, "--network", n)
		}
		hosts[0].reaches("peer-"+n, hosts[1].addressOf("peer-"+n, n))
	}
	beside := func(what string, measure func(network string) float64) float64 {
		got := map[string][]float64{}
		for range besideRounds {
			for _, n := range networks {
				got[n] = append(got[n], measure(n))
			}
			t.Logf("%s: %.2f on the cluster's network, %.2f on Docker's own overlay", what, got[network], got[plain])
			slices.Reverse(networks)
		}
		return median(got[network]) / median(got[plain])
	}
	t.Run("start", func(t *testing.T) {
		r := beside(fmt.Sprintf("seconds to start %d containers", besideContainers), func(n string) float64 { return startMany(t, hosts, n, func() {}).Seconds() })
		if t.Logf("ratio %.2f", r); r > longestStart {
			t.Errorf("containers take %.2f times as long to start as on Docker's own overlay; at most %v is wanted", r, longestStart)
		}
	})
	t.Run("throughput", func(t *testing.T) {
		if _, err := exec.LookPath("iperf3"); err != nil {
			t.Fatal("install iperf3")
		}
		r := beside("TCP between containers, Gb/s", func(n string) float64 { return throughput(t, hosts, n) })
		if t.Logf("ratio %.2f", r); r < leastThroughput {
			t.Errorf("TCP moves %.2f of what it does on Docker's own overlay; at least %v is wanted", r, leastThroughput)
		}
	})
	for _, h := range hosts {
		h.docker("rm", "--force", "peer-"+network, "peer-"+plain)
		h.docker("swarm", "leave", "--force")
	}
}

// throughput returns what iperf3 moves from one engine's container to that of the other, in Gb/s.
func throughput(t *testing.T, hosts []*dockerHost, network string) float64 {
	t.Helper()
	name := "peer-" + network
	iperf := func(h *dockerHost, args ...string) *exec.Cmd {
		return exec.CommandContext(within(t), "nsenter", append([]string{fmt.Sprintf("--net=/proc/%d/ns/net", h.pid(name)), "iperf3"}, args...)...)
	}
	server := iperf(hosts[0], "--server", "--one-off")
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	var result struct {
		End struct {
			Received struct {
				Rate float64 `json:"bits_per_second"`
			} `json:"sum_received"`
		}
	}
	settled(t, "iperf3 over "+network, func() (bool, string) {
		out, err := iperf(hosts[1], "--client", hosts[0].addressOf(name, network), "--time", "3", "--omit", "1", "--json").Output()
		if err != nil { // it does not listen yet
			return false, string(out)
		}
		err = json.NewDecoder(strings.NewReader(string(out))).Decode(&result)
		return err == nil && result.End.Received.Rate > 0, string(out)
	})
	if err := server.Wait(); err != nil {
		t.Fatalf("the server of iperf3: %v", err)
	}
	return result.End.Received.Rate / 1e9
}
