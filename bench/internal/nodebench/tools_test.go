//go:build e2e

package nodebench

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// BenchmarkAgreement reports the figures of --to as multiples of those that iperf3 and sockperf get between two containers
// of the same hosts. An iteration is one round of both, and the result is the median of the rounds' ratios. The tools
// get the write size and the cores that --to uses.
func BenchmarkAgreement(b *testing.B) {
	for _, c := range []struct {
		workload, metric string
		server, client   string
		pattern          string
		scale            float64
	}{
		{"tcp-1", "throughput", "iperf3 -s", "iperf3 -l256K -fk -t1 -O1 -c ", `(\d+) Kbits/sec.*receiver`, 1e-6},
		{"size-64", "received", "iperf3 -s", "iperf3 -A0,1 -fk -t1 -u -l64 -b0 -c ", `(\d+) Kbits/sec.*receiver`, 1.0 / 512},
		{"rtt-tcp", "p50", "taskset -c 1 sockperf sr --tcp", "taskset -c 0 sockperf pp --tcp --full-rtt -t1 -m64 -i ", `percentile 50.000 = *([\d.]+)`, 1},
	} {
		for _, link := range []string{"unlimited", "500mbit"} {
			b.Run(c.workload+"/"+link, func(b *testing.B) {
				l := up(b, nil)
				if link != "unlimited" {
					l.run("h1", "tc qdisc add dev eth0 root tbf burst 256k latency 20ms rate "+link)
				}
				to := l.Container("c2").Overlays("blue")[0].String()
				l.start("c2", strings.Fields(c.server)...)
				var own, tool, ratios []float64
				for b.Loop() {
					r := l.bench("--rounds 1 --contenders overlayd --workloads " + c.workload)
					l.awaitClean("h1", "h2")
					v, err := strconv.ParseFloat(regexp.MustCompile(c.pattern).FindStringSubmatch(l.run("c1", c.client+to))[1], 64)
					must(b, err)
					mine := r.Result("overlayd", c.workload, c.metric).Median
					own, tool, ratios = append(own, mine), append(tool, v*c.scale), append(ratios, mine/(v*c.scale))
				}
				b.Logf("--to: %.3g, the tool: %.3g", own, tool)
				slices.Sort(ratios)
				b.ReportMetric(ratios[len(ratios)/2], "x")
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}
