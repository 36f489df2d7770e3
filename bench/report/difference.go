package report

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// The verdicts on a difference.
const (
	better    = "better"
	worse     = "worse"
	same      = "within the noise"
	undecided = "one round: unknown"
)

// minNoise is the share of a result below which no difference counts, however steady the rounds were.
const minNoise = 0.02

// noise returns by how much two results may differ by chance: the 99 % bound of Welch's t-test. It needs two samples of each.
func noise(a, b *Result) (_ float64, known bool) {
	var variance, weights float64
	for _, res := range []*Result{a, b} {
		n, mean, squares := float64(len(res.Samples)), 0.0, 0.0
		if n < 2 {
			return 0, false
		}
		for _, s := range res.Samples {
			mean += s.Value / n
		}
		for _, s := range res.Samples {
			squares += (s.Value - mean) * (s.Value - mean)
		}
		ofMean := squares / (n - 1) / n
		variance, weights = variance+ofMean, weights+ofMean*ofMean/(n-1)
	}
	t := 0.0
	for i, quantile := range []float64{63.66, 9.92, 5.84, 4.60, 4.03, 3.71, 3.50, 3.36, 3.25, 3.17, 3.11, 3.05} { // by degrees of freedom
		if i == 0 || variance*variance/weights >= float64(i)+0.5 {
			t = quantile
		}
	}
	return max(t*math.Sqrt(variance), minNoise*a.Median), true
}

// judge returns the verdict on b, compared with a.
func judge(m *Metric, a, b *Result) string {
	switch bound, known := noise(a, b); {
	case !known:
		return undecided
	case math.Abs(b.Median-a.Median) <= bound:
		return same
	case (b.Median > a.Median) == (m.Better == More):
		return better
	}
	return worse
}

// comparison is the difference between two runs.
type comparison struct {
	Notes   []string
	Rows    []row // the first has the titles
	Verdict string
}

func (r *Report) compare(old *Report) (*comparison, error) {
	c := &comparison{Rows: []row{{"RESULT", "OLD", "NEW", "CHANGE", "NOISE", "VERDICT"}}}
	for i, x := range []*Report{old, r} {
		c.Notes = append(c.Notes, fmt.Sprintf("%s: %s %s", c.Rows[0][i+1], x.started(), x.Command))
	}
	if !slices.Equal(old.machines(), r.machines()) {
		c.Notes = append(c.Notes, "The runs differ in their machines, versions or paths. OLD: "+
			strings.Join(old.machines(), "; ")+". NEW: "+strings.Join(r.machines(), "; ")+".")
	}
	count := map[string]int{}
	for _, w := range r.Workloads {
		for _, m := range w.Metrics {
			for _, e := range r.Contenders {
				a, b := old.Result(e.Name, w.Name, m.Name), r.Result(e.Name, w.Name, m.Name)
				if !m.Compared || a == nil || b == nil {
					continue
				}
				v := judge(&m, a, b)
				change, spread := changeAndNoise(a, b)
				count[v]++
				c.Rows = append(c.Rows, row{w.Name + ", " + m.Title + ", " + e.Name, a.median(), b.median(), change, spread, v})
			}
		}
	}
	if len(c.Rows) == 1 {
		return nil, errors.New("the runs have no result in common: measure the same contenders and workloads in both")
	}
	c.Verdict = fmt.Sprintf("Of %d results, %d are better and %d are worse beyond the noise.", len(c.Rows)-1, count[better], count[worse])
	if n := count[undecided]; n > 0 {
		c.Verdict += fmt.Sprintf(" %d have too few rounds to tell: use --rounds 3 or more.", n)
	}
	return c, nil
}

// changeAndNoise formats the change from a to b and its noise, in percent of a. What is unknown is a dash.
func changeAndNoise(a, b *Result) (change, spread string) {
	if a.Median == 0 {
		return "-", "-"
	}
	change = fmt.Sprintf("%+.0f %%", 100*(b.Median/a.Median-1))
	bound, known := noise(a, b)
	if !known {
		return change, "-"
	}
	return change, fmt.Sprintf("%.0f %%", 100*bound/a.Median)
}

// PrintComparison writes how r differs from an older run, and which differences exceed the noise.
func (r *Report) PrintComparison(w io.Writer, old *Report) error {
	c, err := r.compare(old)
	if err != nil {
		return err
	}
	p := &printer{w: w, width: overviewWidth}
	for _, note := range c.Notes {
		p.text("", note)
	}
	p.printf("\n")
	p.table(c.Rows)
	p.printf("\n")
	p.text("", c.Verdict)
	return p.err
}

func (r *Report) started() string { return r.Start.UTC().Format("2006-01-02 15:04 UTC") }

// machines describes the machines of a run, a line each.
func (r *Report) machines() []string {
	if r.Overview != nil {
		return r.Overview.Hosts
	}
	e := &r.Environment
	return []string{fmt.Sprintf("Linux %s, %d cores of %s, overlayd %s", e.Kernel, e.Cores, e.CPU, cmp.Or(e.Overlayd, e.Overlayctl))}
}
