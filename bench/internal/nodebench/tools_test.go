//go:build e2e

package nodebench

import (
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// BenchmarkAgreement reports the figures of --to as multiples of those that iperf3 and sockperf get between two containers
// of the same hosts. Each is the ratio of the medians of 15 rounds in turns. The ends of sockperf get separate cores, as those of --to do.
func BenchmarkAgreement(b *testing.B) {
	for _, link := range []string{"unlimited", "500mbit"} {
		b.Run(link, func(b *testing.B) {
			l := up(b, nil)
			if link != "unlimited" {
				l.run("h1", "tc qdisc add dev eth0 root tbf burst 256k latency 20ms rate "+link)
			}
			to := l.Container("c2").Overlays("blue")[0].String()
			l.start("c2", "iperf3", "-s")
			l.start("c2", "taskset", "-c", "1", "sockperf", "sr", "--tcp")
			for _, c := range []struct {
				workload, metric, duration string
				command, pattern           string
				scale                      float64
			}{
				{"tcp-1", "throughput", "1s", "iperf3 -fk -t1 -O1 -c ", `(\d+) Kbits/sec.*receiver`, 1e-6},
				{"size-64", "received", "6s", "iperf3 -fk -t1 -u -l64 -b0 -c ", `(\d+) Kbits/sec.*receiver`, 1.0 / 512},
				{"rtt-tcp", "p50", "3s", "taskset -c 0 sockperf pp --tcp --full-rtt -t1 -m64 -i ", `percentile 50.000 = *([\d.]+)`, 1},
			} {
				var own, tool []float64
				for range 15 {
					r := l.bench("--rounds 1 --contenders overlayd --workloads " + c.workload + " --duration " + c.duration)
					l.awaitClean("h1", "h2")
					v, err := strconv.ParseFloat(regexp.MustCompile(c.pattern).FindStringSubmatch(l.run("c1", c.command+to))[1], 64)
					must(b, err)
					own, tool = append(own, r.Result("overlayd", c.workload, c.metric).Median), append(tool, v*c.scale)
				}
				slices.Sort(own)
				slices.Sort(tool)
				b.Logf("%s: %.3g, the tool: %.3g", c.workload, own, tool)
				b.ReportMetric(own[7]/tool[7], c.workload)
			}
		})
	}
}
