package report

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"regexp"
	"strings"
	"testing"
)

const hostile = `"><img src=x onerror=alert(1)>`

// overviewRun has three contenders. The subject's throughput in each round is given, and the others' is about 4.
func overviewRun(throughputs ...float64) *Report {
	size := []Metric{{Name: sizeMetric}, {Name: goodputMetric}}
	r := &Report{
		Schema: Schema, Command: "overlayctl bench --to h2", Method: Method{Rounds: len(throughputs)},
		Overview: &Overview{
			Title: "From h1 to h2", Hosts: []string{"h1: Linux 6.1"}, Subject: "overlayd", LinkRate: 10, Headers: 42, Overhead: 50,
			Bottlenecks: []Bottleneck{{"link", "The link.", "Buy more " + hostile}},
		},
		Workloads: []Workload{
			{Name: "tcp-1", Metrics: []Metric{{Name: "throughput", Title: "Gb/s", Headline: "TCP", Better: More, Compared: true}}},
			{Name: "rtt", Metrics: []Metric{{Name: "p50"}, {Name: "p01"}, {Name: "p999"}}},
			{Name: "size-64", Metrics: size}, {Name: "size-mtu", Metrics: size},
		},
	}
	for _, name := range []string{"kernel", "overlayd", hostile} {
		r.Contenders = append(r.Contenders, Contender{Name: name, Baseline: "kernel"})
		for i, v := range throughputs {
			if name != "overlayd" {
				v = 3.9 + float64(i)/10
			}
			for workload, values := range map[string][]float64{"tcp-1": {v}, "rtt": {30, 20, 900}, "size-64": {64, 0.1}, "size-mtu": {1422, 2}} {
				r.Add(name, workload, i+1, values)
			}
		}
	}
	r.Summarise()
	return r
}

func TestOverview(t *testing.T) {
	var out strings.Builder
	if err := overviewRun(1.9, 2, 2.1).Print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`64 .* 4\.10 +41 %`, `1422 .* 9\.39 +94 %`, `overlayd/kernel +0\.50`, `95 % from +0\.47\n +to +0\.53\n +verdict +worse`, `Limit: The link`} {
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("no %q in:\n%s", want, &out)
		}
	}
}

// twoWires adds a wire on which the subject has a quarter of the kernel's throughput.
func twoWires() *Report {
	r := overviewRun(1.9, 2, 2.1)
	r.Environment.Wires = []Wire{{Name: "vm", About: "slow wire " + hostile}}
	for i, name := range []string{"kernel-vm", "overlayd-vm"} {
		r.Contenders = append(r.Contenders, Contender{Name: name, Wire: "vm", Baseline: "kernel-vm"})
		r.Add(name, "tcp-1", 1, []float64{4 - 3*float64(i)})
		r.Add(name, "rtt", 1, []float64{30, 20, 900})
	}
	r.Summarise()
	return r
}

func TestTwoWires(t *testing.T) {
	var text, page, chart strings.Builder
	r := twoWires()
	if err := errors.Join(r.Print(&text), r.HTML(&page, nil), r.Chart(&chart)); err != nil {
		t.Fatal(err)
	}
	for out, want := range map[*strings.Builder]string{
		&text:  `(?s)overlayd/kernel +0\.50.*The same on a slow wire.*overlayd-vm/kernel-vm +0\.25`,
		&page:  `(?s)overlayd/kernel.*0\.50.*The same on a slow wire.*overlayd-vm/kernel-vm.*0\.25`,
		&chart: `(?s)-vm: on a slow wire.*>overlayd-vm</text>\n<rect[^>]*#e69f00.*(latency distribution, us</text>.*){2}`,
	} {
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("no %q in:\n%s", want, out)
		}
	}
	if first, _, _ := strings.Cut(text.String(), "The same"); strings.Contains(first, "-vm") {
		t.Errorf("the tables of the first wire show the second:\n%s", first)
	}
}

func TestFold(t *testing.T) {
	var out strings.Builder
	(&printer{w: &out, width: 13}).fold([]row{{"", "AAA", "BBB", "CCC"}, {"x", "1", "2", "3"}})
	if want := "     AAA  BBB\n  x    1    2\n\n     CCC\n  x    3\n"; out.String() != want {
		t.Errorf("got:\n%swant:\n%s", &out, want)
	}
}

// FuzzShow checks that every report which Decode accepts can be shown in every way.
func FuzzShow(f *testing.F) {
	for _, r := range []*Report{overviewRun(1, 2), twoWires(), costRun()} {
		seed, _ := json.Marshal(r)
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := Decode(bytes.NewReader(data))
		if err != nil {
			return
		}
		var page bytes.Buffer
		if err := errors.Join(r.Print(io.Discard), r.CSV(io.Discard), r.Chart(&page), r.HTML(&page, nil)); err != nil || bytes.Contains(page.Bytes(), []byte("<img")) {
			t.Fatalf("%v:\n%s", err, &page)
		}
		if c, err := r.Compare(r, 0.1); err == nil { // fails if no metric is compared
			_ = errors.Join(c.HTML(io.Discard), c.CSV(io.Discard), c.Check())
		}
	})
}
