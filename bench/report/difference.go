package report

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/bench/internal/stats"
)

// Comparison is the difference between two runs.
type Comparison struct {
	old, new  *Report
	threshold float64
	changes   []change
}

// change is one result of the old run, with the same result of the new one.
type change struct {
	contender, workload string
	metric              Metric
	old, new            *Result // new is nil if its measurements failed
	ratio               stats.Interval
	verdict             stats.Verdict
	comparable          bool // both results are reliable, and mean the same
}

// Compare compares r with an older run. A threshold is a share, such as 0.1, or 0 for none. It is the limit for Check, and
// replaces 5 % as the margin within which results are the same.
func (r *Report) Compare(old *Report, threshold float64) (*Comparison, error) {
	c := &Comparison{old: old, new: r, threshold: threshold}
	for _, w := range r.Workloads {
		for _, m := range w.Metrics {
			for _, e := range r.Contenders {
				x := change{contender: e.Name, workload: w.Name, metric: m}
				x.old, x.new = old.Result(e.Name, w.Name, m.Name), r.Result(e.Name, w.Name, m.Name)
				if m.Compared && x.old != nil && (x.new != nil || !m.Optional) {
					c.changes = append(c.changes, c.judge(x))
				}
			}
		}
	}
	if !slices.ContainsFunc(c.changes, func(x change) bool { return x.new != nil }) {
		return nil, errors.New("the runs have no result in common: measure the same contenders and workloads in both")
	}
	return c, nil
}

func (c *Comparison) margin() float64 { return cmp.Or(c.threshold, defaultMargin) }

func (c *Comparison) judge(x change) change {
	x.ratio, x.verdict = stats.None(), stats.Unknown
	if x.new == nil {
		return x
	}
	x.ratio = stats.UnpairedRatio(x.new.values(), x.old.values())
	sameMeaning := !strings.HasPrefix(x.metric.Name, gigabyteMetric) || c.old.subtractsIdle(x.workload) == c.new.subtractsIdle(x.workload)
	x.comparable = sameMeaning && x.old.Unreliable == "" && x.new.Unreliable == ""
	if x.comparable {
		x.verdict = x.metric.judge(x.ratio, c.margin(), x.new, x.old)
	}
	return x
}

func (r *Report) subtractsIdle(workload string) bool {
	return r.cpuMetrics(workload, gigabyteMetric) != nil
}

// lost reports whether the new run has nothing where the old one had a result. No ratio can say that.
func (x *change) lost() bool {
	return x.new == nil || x.metric.Better == More && x.old.Min > 0 && x.new.Median == 0
}

// worsening returns the least and the greatest share by which the result may have become worse.
func (x *change) worsening() (least, most float64) {
	if x.metric.Better == More {
		return 1 - x.ratio.High, 1 - x.ratio.Low
	}
	return x.ratio.Low - 1, x.ratio.High - 1
}

func (x *change) name() string { return x.workload + ", " + x.metric.Title + ", " + x.contender }

// gate sorts the results by the threshold.
type gate struct {
	exceeded []string // the whole interval is beyond the threshold, or the result is lost
	open     int      // the rounds neither show nor exclude that
	bounded  int      // have an interval
}

func (c *Comparison) gate() (g gate) {
	for _, x := range c.changes {
		if x.lost() {
			g.exceeded = append(g.exceeded, x.name())
			continue
		}
		if !x.comparable || !x.ratio.Bounded() {
			g.open++
			continue
		}
		g.bounded++
		switch least, most := x.worsening(); {
		case least > c.threshold:
			g.exceeded = append(g.exceeded, x.name())
		case most > c.threshold:
			g.open++
		}
	}
	return g
}

// Check returns an error if a result is missing or certainly worse by more than the threshold, or if no result has an interval.
// Without a threshold it returns nil.
func (c *Comparison) Check() error {
	if c.threshold == 0 {
		return nil
	}
	const shown = 3
	g := c.gate()
	if n := len(g.exceeded); n > 0 {
		names := strings.Join(g.exceeded[:min(n, shown)], "; ")
		if n > shown {
			names += fmt.Sprintf("; and %d more", n-shown)
		}
		return fmt.Errorf("%d of %d results are missing or worse by more than %s: %s", n, len(c.changes), inPercent(c.threshold), names)
	}
	if g.bounded == 0 {
		return errors.New("the threshold cannot be checked, because no reliable result has two rounds in both runs: " +
			"measure with --precision 5% or --rounds 3")
	}
	return nil
}

// notes describes the two runs.
func (c *Comparison) notes() []string {
	notes := []string{"OLD: " + c.old.started() + " " + c.old.Command, "NEW: " + c.new.started() + " " + c.new.Command}
	if before, after := c.old.machines(), c.new.machines(); !slices.Equal(before, after) {
		notes = append(notes, "The runs differ in their machines, versions or paths. OLD: "+
			strings.Join(before, "; ")+". NEW: "+strings.Join(after, "; ")+".")
	}
	return notes
}

// section returns the table and its conclusions.
func (c *Comparison) section() *section {
	s := &section{Rows: []row{{"RESULT", "OLD", "NEW", "CHANGE", "95 % INTERVAL", "VERDICT"}}}
	count, incomparable := map[stats.Verdict]int{}, 0
	for _, x := range c.changes {
		count[x.verdict]++
		if x.new != nil && !x.comparable {
			incomparable++
		}
		verdict := string(x.verdict)
		if x.verdict == stats.Same {
			verdict += " within " + inPercent(c.margin())
		}
		estimate, bounds := x.format()
		s.Rows = append(s.Rows, row{x.name(), x.old.median(), x.new.median(), estimate, bounds, verdict})
	}
	s.Verdict = []string{fmt.Sprintf("Of %d results, %d are better and %d are worse beyond the noise. "+
		"%d are the same within %s, and %d are unknown.",
		len(c.changes), count[stats.Better], count[stats.Worse], count[stats.Same], inPercent(c.margin()), count[stats.Unknown])}
	if count[stats.Unknown] > incomparable {
		s.Verdict = append(s.Verdict, "An unknown result may have changed: measure both runs with more --rounds, or with --precision.")
	}
	if incomparable > 0 {
		s.Verdict = append(s.Verdict, fmt.Sprintf("%d are unknown because a run counts the CPU time of other programs.", incomparable))
	}
	if c.threshold > 0 {
		g := c.gate()
		s.Verdict = append(s.Verdict, fmt.Sprintf("%d are missing or worse by more than %s. For %d more, the rounds do not exclude that.",
			len(g.exceeded), inPercent(c.threshold), g.open))
	}
	return s
}

// format returns the change and its interval in percent. What is unknown is a dash.
func (x *change) format() (estimate, bounds string) {
	signed := func(ratio float64) string { return fmt.Sprintf("%+.0f", 100*(ratio-1)) }
	switch {
	case !x.ratio.Known():
		return "-", "-"
	case !x.ratio.Bounded():
		return signed(x.ratio.Value) + " %", "-"
	}
	return signed(x.ratio.Value) + " %", fmt.Sprintf("[%s, %s]", signed(x.ratio.Low), signed(x.ratio.High))
}

// Print writes the comparison as a table.
func (c *Comparison) Print(w io.Writer) error {
	p, s := &printer{w: w, width: overviewWidth}, c.section()
	for _, note := range c.notes() {
		p.text("", note)
	}
	p.printf("\n")
	p.table(s.Rows)
	p.printf("\n")
	for _, line := range s.Verdict {
		p.text("", line)
	}
	return p.err
}

// PrintComparison writes how r differs from an older run.
func (r *Report) PrintComparison(w io.Writer, old *Report) error {
	c, err := r.Compare(old, 0)
	if err != nil {
		return err
	}
	return c.Print(w)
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
