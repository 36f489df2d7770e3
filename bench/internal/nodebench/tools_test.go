//go:build e2e

package nodebench

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/overlayd/overlayd/bench/internal/stats"
)

// agreementMargin is the difference from a tool that still counts as the same.
const agreementMargin = 0.05

// tool is another program's way to measure a workload. It gets the write size and the cores that --to uses.
type tool struct {
	workload, metric string
	name             string
	server, client   string  // the client is followed by the server's address
	pattern          string  // finds the result in the client's output
	scale            float64 // to the unit of the metric
}

func tools() []tool {
	const iperfResult = `(\d+) Kbits/sec.*receiver`
	return []tool{
		{"tcp-1", "throughput", "iperf3", "iperf3 -s", "iperf3 -l256K -fk -t1 -O1 -c", iperfResult, 1e-6},
		{"size-64", "received", "iperf3", "iperf3 -s", "iperf3 -A0,1 -fk -t1 -u -l64 -b0 -c", iperfResult, 1.0 / 512},
		{
			"rtt-tcp", "p50", "sockperf", "taskset -c 1 sockperf sr --tcp", "taskset -c 0 sockperf pp --tcp --full-rtt -t1 -m64 -i",
			`percentile 50.000 = *([\d.]+)`, 1,
		},
	}
}

// BenchmarkAgreement reports the figures of --to as multiples of those that iperf3 and sockperf get between two containers
// of the same hosts. An iteration is one round of both, in a random order.
func BenchmarkAgreement(b *testing.B) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nWORKLOAD\tLINK\tTOOL\tROUNDS\t--to/TOOL\t95 % INTERVAL\tVERDICT")
	for _, t := range tools() {
		for _, link := range []string{"unlimited", "500mbit"} {
			b.Run(t.workload+"/"+link, func(b *testing.B) {
				rounds := t.compare(b, link)
				ratio := stats.PairedRatio(rounds)
				b.Logf("--to and the tool: %.3g", rounds)
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(ratio.Value, "x")
				fmt.Fprintf(table, "%s\t%s\t%s\t%d\t%.3f\t%.3f to %.3f\t%s\n",
					t.workload, link, t.name, len(rounds), ratio.Value, ratio.Low, ratio.High, agreement(ratio))
			})
		}
	}
	must(b, table.Flush())
}

func agreement(ratio stats.Interval) string {
	switch stats.Judge(ratio, agreementMargin) {
	case stats.Same:
		return fmt.Sprintf("the same within %g %%", 100*agreementMargin)
	case stats.Better:
		return "higher"
	case stats.Worse:
		return "lower"
	}
	return "unknown: the interval includes 1"
}

// compare runs the rounds of a workload in a lab of its own.
func (t tool) compare(b *testing.B, link string) (rounds []stats.Pair) {
	if _, err := exec.LookPath(t.name); err != nil {
		b.Skip("needs " + t.name)
	}
	l := up(b, nil)
	if link != "unlimited" {
		l.run("h1", "tc qdisc add dev eth0 root tbf burst 256k latency 20ms rate "+link)
	}
	l.startBesideDaemon("c2", "h2", t.server)
	l.await(func() string {
		if l.run("c2", "ss -Hlnt") == "" {
			return t.name + " does not listen"
		}
		return ""
	})
	for b.Loop() {
		var p stats.Pair
		if rand.N(2) == 0 {
			p.Subject, p.Baseline = t.measureOwn(l), t.measure(l)
		} else {
			p.Baseline, p.Subject = t.measure(l), t.measureOwn(l)
		}
		rounds = append(rounds, p)
	}
	return rounds
}

// measureOwn runs --to, and waits until its cleanup no longer takes CPU time.
func (t tool) measureOwn(l *lab) float64 {
	r := l.bench("--rounds 1 --duration 1s --contenders overlayd --workloads " + t.workload)
	l.awaitClean("h1", "h2")
	return r.Result("overlayd", t.workload, t.metric).Median
}

func (t tool) measure(l *lab) float64 {
	out := l.finish(l.startBesideDaemon("c1", "h1", t.client+" "+l.Container("c2").Overlays("blue")[0].String()), 0, "")
	found := regexp.MustCompile(t.pattern).FindStringSubmatch(out)
	if found == nil {
		l.t.Fatalf("%s has printed no result:\n%s", t.name, out)
	}
	v, err := strconv.ParseFloat(found[1], 64)
	must(l.t, err)
	return v * t.scale
}

// startBesideDaemon starts a tool with the share of the cores that the generators of --to have. The scheduler divides the cores
// between sessions (autogroup), and those generators inherit the raised priority of their daemon's.
func (l *lab) startBesideDaemon(place, host, command string) process {
	group, _ := os.ReadFile(fmt.Sprintf("/proc/%d/autogroup", l.Host(host).PID())) // the kernel may lack autogroups
	if _, nice, ok := strings.Cut(strings.TrimSpace(string(group)), " nice "); ok {
		return l.start(place, "setsid", "--wait", "sh", "-c", "echo "+nice+" >/proc/self/autogroup && exec "+command)
	}
	return l.start(place, strings.Fields(command)...)
}
