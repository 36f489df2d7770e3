package report

import (
	"encoding/csv"
	"errors"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// costRun has two machines whose speed drifts from round to round.
func costRun() *Report {
	cpu := func(name string) []Metric {
		return []Metric{
			{Name: name + "_sender", Title: "TX", Compared: true, Optional: true}, {Name: name + "_receiver", Optional: true},
			{Name: "idle_cores_sender"}, {Name: "idle_cores_receiver"},
		}
	}
	r := &Report{
		Schema: Schema, Overview: &Overview{Subject: "fast"}, Method: Method{Rounds: 3},
		Workloads: []Workload{
			{Name: fourFlows, Metrics: append([]Metric{{Name: throughputMetric, Better: More, Compared: true}}, cpu(gigabyteMetric)...)},
			{Name: roundTripWorkload, Metrics: []Metric{{Name: roundTripMetric}}},
			{Name: packetWorkload, Metrics: cpu(packetMetric)},
		},
	}
	for i, name := range []string{"underlay", "slow", "fast", "=level"} {
		r.Contenders = append(r.Contenders, Contender{Name: name, Baseline: "slow"})
		share, more := []float64{1, 0.4, 0.8, 0.79}[i], float64(i)
		for round, drift := range []float64{1, 5, 3} {
			r.Add(name, fourFlows, round+1, []float64{share * drift, drift + more, 1 + more/2, 0, 0})
			r.Add(name, roundTripWorkload, round+1, []float64{30*drift + more*(9+float64(round))})
			r.Add(name, packetWorkload, round+1, []float64{1000 + 100*more, []float64{500, math.NaN(), 500}[round], 0, 0})
		}
	}
	r.Summarise()
	return r
}

func TestCosts(t *testing.T) {
	r := costRun()
	r.Result("slow", packetWorkload, "cpu_per_packet_receiver").Unreliable = "busy"
	r.Summarise()
	var text, page strings.Builder
	if err := errors.Join(r.Print(&text), r.HTML(&page, nil)); err != nil || len(r.Failures) > 0 {
		t.Fatal(err, r.Failures)
	}
	const table = `fast 1 80 [80, 80] 20.0 [15.0, 25.0] 200 [200, 200] 3.00 [3.00, 3.00] =level 1 79 [79, 79] 30.0 [22.5, 37.5] 300 [300, 300] ` +
		`4.50 [4.50, 4.50] slow 3 40 [40, 40] 10.0 [7.5, 12.5] unreliable 1.50 [1.50, 1.50]`
	for _, out := range []string{text.String(), regexp.MustCompile(`<[^>]*>`).ReplaceAllString(page.String(), " ")} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), table) {
			t.Errorf("no %q in:\n%s", table, out)
		}
	}
	if !regexp.MustCompile(`(?s)id="ranking".*>fast<.*>=level<.*>slow<.*Medians`).MatchString(page.String()) {
		t.Errorf("no ranking in:\n%s", &page)
	}
	if last := r.Overview.Costs[2]; last.Rank != 3 || last.CPUPerPacket != nil || math.Abs(*last.CPUPerGB.High-1.5) > 1e-6 {
		t.Errorf("the last cost is %+v", last)
	}
}

func TestWideIntervalLeavesTheBars(t *testing.T) {
	r := costRun()
	r.Result("slow", fourFlows, throughputMetric).Samples[0].Value /= 1000
	if svg := r.costPlot(r.costs()).svg(0, 0); !regexp.MustCompile(`class="bar" [^>]* width="1\d\d\.`).MatchString(svg) {
		t.Errorf("no bar has 100 pixels:\n%s", svg)
	}
}

// TestCostsOfOlderReleases has a run whose CPU time includes that of other programs.
func TestCostsOfOlderReleases(t *testing.T) {
	r := costRun()
	r.Workloads = r.Workloads[:2]
	r.Workloads[0].Metrics = r.Workloads[0].Metrics[:3]
	if first := r.costs()[0].export(); first.Throughput == nil || first.RoundTrip == nil || first.CPUPerGB != nil || first.CPUPerPacket != nil {
		t.Errorf("got %+v", first)
	}
}

func TestCSV(t *testing.T) {
	var run, change strings.Builder
	c, err := costRun().Compare(costRun(), 0)
	if err := errors.Join(err, costRun().CSV(&run), c.CSV(&change)); err != nil {
		t.Fatal(err)
	}
	for out, want := range map[*strings.Builder]string{
		&run:    "\n'=level,tcp-4,throughput,,3,2.37,0.79,3.95,,slow,better,1.975,1.975,1.975,0.79,0.79,0.79,-0.63,-1.67",
		&change: "\nfast,tcp-4,throughput,,2.4,2.4,1,0.15",
	} {
		if _, err := csv.NewReader(strings.NewReader(out.String())).ReadAll(); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%v; no %q in:\n%s", err, want, out)
		}
	}
	got := textCells("a-b", " =1", "\t@x", "a;+1", "-1")
	if want := []string{"a-b", "' =1", `\t@x`, "a;'+1", "'-1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
