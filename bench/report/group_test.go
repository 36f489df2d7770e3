package report

import (
	"bytes"
	"regexp"
	"strings"
	"testing"
)

func TestGroup(t *testing.T) {
	metrics := func(headline string) []Metric {
		return []Metric{{Name: "m", Better: More, Compared: true, Headline: headline}}
	}
	r := &Report{
		Schema:    Schema,
		Workloads: []Workload{{Name: "a", Metrics: metrics("A")}, {Name: "b", Metrics: metrics("B")}},
		Contenders: []Contender{
			{Name: "kernel", Baseline: "kernel"},
			{Name: "encrypted", Baseline: "kernel"},
			{Name: "nebula", Baseline: "kernel", Group: "rival"},
		},
		Overview: &Overview{Groups: []Group{{Name: "rival", Title: "Rival", Subject: "encrypted", Baseline: "nebula"}}},
	}
	for name, value := range map[string]float64{"kernel": 8, "encrypted": 3, "nebula": 2} {
		r.Add(name, "a", 1, []float64{value})
	}
	r.Summarise()

	var out, chart bytes.Buffer
	// The ratio is to the group's baseline, and the column without results is left out.
	want := regexp.MustCompile(`encrypted +3.00 +-\n\nRival\n +A\n +nebula +2.00\n +encrypted +3.00\n +encrypted/nebula +1.50\n`)
	if err := r.Print(&out); err != nil || !want.Match(out.Bytes()) {
		t.Errorf("%v\n%s", err, &out)
	}
	if err := r.Chart(&chart); err != nil || strings.Count(chart.String(), ">nebula<") != 1 {
		t.Errorf("want one bar of the rival: %v\n%s", err, &chart)
	}
	r.Overview.Groups[0].Baseline = "missing"
	if err := r.check(); err == nil || !strings.Contains(err.Error(), "groups[0]") {
		t.Errorf("with an unknown contender: %v", err)
	}
}
