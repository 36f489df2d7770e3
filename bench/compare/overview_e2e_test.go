//go:build e2e

package compare

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestWires has the wires of make bench, with fewer contenders and workloads.
func TestWires(t *testing.T) {
	root(t)
	data := filepath.Join(t.TempDir(), "bench.json")
	out, progress, err := bench(t, "--overview", "--wires", "card,vm", "--loaded", "--contenders", "kernel", "--workloads", "rtt-tcp", "--json", data,
		"--rounds", "1", "--duration", "200ms", "--warmup", "50ms")
	if err != nil || !regexp.MustCompile(`(?s)LOADED p99.*kernel( +[\d.]+\*?){3}\n.*cloud VMs.*kernel-vm( +[\d.]+\*?){3}\n.*with cubic`).MatchString(out) {
		t.Fatalf("%v\n%s%s", err, progress, out)
	}
	r, err := readReport(data)
	if err != nil || len(r.Environment.Wires) != 2 {
		t.Fatalf("%v: %+v", err, r)
	}
	for _, w := range r.Environment.Wires {
		on, card := w.Offloads, w.Name == "card"
		if on["tx-udp_tnl-segmentation"] != card || on["tx-udp-segmentation"] != card || !on["tx-tcp-segmentation"] || !on["rx-gro"] {
			t.Errorf("the wire %s has %v", w.Name, on)
		}
	}
}

// TestOverviewNamesTheDaemon measures the daemon of release 0.6.0, whose version differs from that of this program.
func TestOverviewNamesTheDaemon(t *testing.T) {
	root(t)
	dir, err := programtest.Release("9778c8dd")
	linktest.Must(t, err)
	data := filepath.Join(t.TempDir(), "bench.json")
	out, progress, err := bench(t, "--overview", "--contenders", "overlayd", "--workloads", "rtt-tcp", "--rounds", "1", "--duration", "100ms",
		"--json", data, "--overlayd", filepath.Join(dir, "overlayd"), "--overlayctl", filepath.Join(dir, "overlayctl"))
	if err != nil {
		t.Fatalf("%v\n%s%s", err, progress, out)
	}
	r, err := readReport(data)
	linktest.Must(t, err)
	if !strings.HasSuffix(r.Overview.Hosts[0], "overlayd v0.6.0") || !strings.HasPrefix(r.Environment.Overlayd, "v0.6.0 ") {
		t.Errorf("the hosts are %q, and the environment has overlayd %q; want v0.6.0", r.Overview.Hosts, r.Environment.Overlayd)
	}
}

// TestOverview runs the default overview briefly, and shows its results again.
func TestOverview(t *testing.T) {
	root(t)
	data, page := filepath.Join(t.TempDir(), "bench.json"), filepath.Join(t.TempDir(), "bench.html")
	out, progress, err := bench(t, "--overview", "--json", data, "--html", page, "--rounds", "2", "--duration", "200ms", "--warmup", "50ms", "--overlayd", binary, "--overlayctl", tool)
	if err != nil {
		t.Fatalf("%v\n%s%s", err, progress, out)
	}
	if !regexp.MustCompile(`(?s)Cost against.*overlayd/kernel.*verdict`).MatchString(out) || regexp.MustCompile(`.{101}`).MatchString(out) {
		t.Errorf("want costs, verdicts and 100 columns:\n%s", out)
	}
	r, err := readReport(data)
	if err != nil || len(r.Overview.Costs) != 4 {
		t.Fatalf("%v: %+v", err, r)
	}
	for _, c := range r.Overview.Costs {
		// On a busy machine, the results are there but give no cost.
		hasCPU := r.Result(c.Contender, fourFlows, cpuPerGB) != nil && r.Result(c.Contender, packetWorkload, cpuPerPacket) != nil
		measured := func(workload, metric string) bool {
			return max(r.Result(c.Contender, workload, metric).State(), r.Result(underlayName, workload, metric).State()) != report.Disturbed
		}
		hasShare := c.Rank != 0 && c.Throughput != nil
		if hasShare != measured(fourFlows, throughput) || (c.RoundTrip != nil) != measured(roundTripWorkload, "p50") || !hasCPU {
			t.Errorf("incomplete cost %+v:\n%s", c, out)
		}
	}
	if again, _, err := bench(t, "show", data); err != nil || again != out {
		t.Errorf("show: %v\n%s", err, again)
	}
	if out, _, err := bench(t, "show", data, data); err != nil || !strings.Contains(out, "0 are better and 0 are worse") {
		t.Errorf("comparison: %v\n%s", err, out)
	}
	if _, _, err := bench(t, "show", data, "--html", data); err == nil {
		t.Error("the page replaced the results")
	}
	_, _, err = bench(t, "show", data, "--html", page+"2")
	first, _ := os.ReadFile(page)
	if second, _ := os.ReadFile(page + "2"); err != nil || !bytes.Equal(first, second) || !bytes.Contains(first, []byte("--overview --rounds 2")) {
		t.Errorf("%v; the pages differ, or lack the command:\n%s", err, first)
	}
}
