//go:build e2e

package nodebench

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/report"
)

// TestPacketRate has a link that is far slower than any sender, and then a --rate below it.
func TestPacketRate(t *testing.T) {
	const (
		flags     = "--rounds 1 --duration 1s --contenders overlayd --workloads rate-64"
		frameBits = 8 * (60 + 50)
	)
	l := up(t, nil)
	l.run("h1", "tc qdisc add dev eth0 root tbf burst 2k limit 10k rate 2mbit")
	r := l.bench(flags)
	for _, name := range []string{"kernel", "overlayd"} {
		// A starved sender gets less than the link. Nobody gets more, except for the bucket and the queue.
		got := r.Result(name, "rate-64", report.LosslessMetric)
		if got == nil || got.Median == 0 || got.Median > 1.5*2e3/frameBits || got.Limit == report.OfferLimit {
			t.Errorf("%s on a link of 2 Mb/s: %+v", name, got)
		}
	}
	l.run("h1", "tc qdisc del dev eth0 root")
	got := l.bench(flags+" --rate 1M").Result("overlayd", "rate-64", report.PeakMetric)
	if got == nil || got.Median > 1.001*1e3/frameBits {
		t.Errorf("with --rate 1M: %+v", got)
	}
	l.awaitClean("h1", "h2")
}

// TestPacketRateWithOldNode has 0.5.0 on h2, which receives and then sends.
func TestPacketRateWithOldNode(t *testing.T) {
	doctortest.Exempt(t, "the nodes run different releases")
	old, err := programtest.Release("32a7ac08")
	must(t, err)
	current, err := programtest.Path("overlayd")
	must(t, err)
	daemon := filepath.Join(t.TempDir(), "overlayd")
	must(t, os.Symlink(filepath.Join(old, "overlayd"), daemon))
	l := upWith(t, daemon, nil)
	must(t, l.Host("h1").KillOverlayd())
	must(t, os.Remove(daemon))
	must(t, os.Symlink(current, daemon))
	must(t, l.Host("h1").StartOverlayd(t.Context()))

	const tooOld = "the packet rate was not measured: the overlayd of h2 is too old"
	r := l.bench(brief + "--contenders underlay --workloads rtt-tcp --packet-rate")
	if len(r.Workloads) != 1 || !strings.Contains(strings.Join(r.Warnings, " "), tooOld) {
		t.Errorf("workloads %v, warnings %q", r.Workloads, r.Warnings)
	}
	l.awaitClean("h1", "h2")
	l.finish(l.ctl("h2", "bench --to h1 --contenders underlay --workloads rate-64"), 1, tooOld)
}
