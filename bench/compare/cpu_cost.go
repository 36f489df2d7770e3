package compare

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Much of the CPU time of a packet is spent in interrupts, which belong to no process. So the cost of a load is the CPU time of
// the whole machine, less what the machine uses without the load.

// Metrics of the CPU. On two machines, each has the suffixes of sides.
const (
	cpuPerPacket = "cpu_per_packet"
	busyCores    = "busy_cores"
	idleCores    = "idle_cores"
)

// disturbingShare is the CPU time of other programs, as a share of the load's, that makes a cost unreliable. Subtracting it does
// not help, because they may use less while the load competes with them, or more at any time.
const disturbingShare = 0.25

// cpuCost describes CPU time for an amount of work.
type cpuCost struct {
	report.Metric
	work func(sample) float64 // in a second, scaled so that cores divided by it give the metric's unit
}

// addCPU adds the cost on one machine.
func (l *loadSpec) addCPU(cost cpuCost, side int, separate bool) {
	m := cost.Metric
	m.Optional = true // a daemon before 0.6.0 does not watch its cores for UDP
	if separate {
		m.Name, m.Title = m.Name+sides[side], strings.TrimPrefix(sides[side], "_")+" "+m.Title
		if m.Headline != "" {
			m.Headline = []string{"TX ", "RX "}[side] + m.Headline
		}
	}
	l.add(m, func(s sample) float64 { return max(0, cores(s.cpu(side))-cores(s.idleCPU(side))) / cost.work(s) })
	l.needsIdle = true
}

// addCores adds the two measurements behind each cost.
func (l *loadSpec) addCores(separate bool) {
	for side, suffix := range machineSuffixes(separate) {
		m := report.Metric{Name: busyCores + suffix, Title: "BUSY CORES", Unit: "cores", Better: report.Less, Digits: 2, Optional: true}
		l.add(m, func(s sample) float64 { return cores(s.cpu(side)) })
		m.Name, m.Title = idleCores+suffix, "BUSY CORES WHEN IDLE"
		l.add(m, func(s sample) float64 { return cores(s.idleCPU(side)) })
	}
}

// machineSuffixes returns the suffix of each machine's metrics.
func machineSuffixes(separate bool) []string {
	if separate {
		return sides[:]
	}
	return []string{""}
}

// cores returns the number of busy cores, or NaN if the host did not watch them.
func cores(cpu *overlaydv1.BenchCPU) (sum float64) {
	if len(cpu.GetCores()) == 0 {
		return math.NaN()
	}
	for _, share := range cpu.Cores {
		sum += share
	}
	return sum
}

// idleUse is the CPU use of both hosts without traffic, in one round.
type idleUse struct {
	round int
	*overlaydv1.MeasureResponse
}

// measureIdle updates v.idle once in each round. All contenders of the round share it, so its error cancels in their differences.
// It sends TCP at the lowest rate, two packets a second, because hosts of every release watch their cores during that.
func (v *overview) measureIdle(ctx context.Context, hosts hostPair, r *report.Report, round int, contender string, next *loadSpec) error {
	if !next.needsIdle || v.idle.round == round {
		return nil
	}
	l := v.request(overlaydv1.BenchLoad_KIND_TCP, 1)
	l.Flows, l.Size, l.Rate = 1, idleSegment, idleRate
	res, err := hosts.measure(ctx, contender, l)
	if err != nil {
		return fmt.Errorf("measure the idle CPU time: %w", err)
	}
	isFirst := v.idle.round == 0 && r.Environment.BusyBefore == 0 // a lab has measured that itself
	if busy := cores(res.Sender); isFirst && busy > 0 {
		r.Environment.BusyBefore = busy
	}
	v.idle = idleUse{round, res}
	return nil
}

const (
	idleSegment = 536 // an MSS that fits every path
	idleRate    = 1e4 // bits a second, the least that load.Check allows
)

// markDisturbed marks each cost that other programs make unreliable. It returns the most cores that they used beside one, or 0.
func markDisturbed(r *report.Report) (most float64) {
	for i := range r.Results {
		res := &r.Results[i]
		suffix, isCost := costSuffix(res.Metric)
		if !isCost {
			continue
		}
		meanOf := func(metric string) float64 { return mean(r.Result(res.Contender, res.Workload, metric)) }
		busy, idle := meanOf(busyCores+suffix), meanOf(idleCores+suffix)
		if r.Overview == nil { // the full matrix watches the idle machine once, and subtracts nothing
			busy, idle = mean(res)*meanOf(throughput)/8, r.Environment.BusyBefore
		}
		res.Unreliable = disturbance(busy, idle)
		if res.Unreliable != "" {
			most = max(most, idle)
		}
	}
	return most
}

// disturbedWarning takes the result of markDisturbed.
func disturbedWarning(cores float64) []string {
	if cores == 0 {
		return nil
	}
	return []string{fmt.Sprintf("CPU time with a * is unreliable: other programs used up to %.2f cores, which is too much beside "+
		"the traffic. Measure it on quieter hosts, or with more traffic.", cores)}
}

// costSuffix returns the suffix of the machine, if the metric is a cost.
func costSuffix(metric string) (suffix string, isCost bool) {
	if suffix, ok := strings.CutPrefix(metric, cpuPerGB); ok {
		return suffix, true
	}
	return strings.CutPrefix(metric, cpuPerPacket)
}

// disturbance returns why a cost is unreliable, or "". The arguments are the busy cores with the load and without it.
func disturbance(busy, idle float64) string {
	own := max(0, busy-idle)
	if idle <= disturbingShare*own {
		return ""
	}
	return fmt.Sprintf("other programs used %.2f cores, and the traffic %.2f", idle, own)
}

// mean returns the mean of the rounds, in which a burst of another program counts. It returns 0 for nil.
func mean(res *report.Result) (mean float64) {
	if res == nil {
		return 0
	}
	for _, s := range res.Samples {
		mean += s.Value / float64(len(res.Samples))
	}
	return mean
}
