package report

import (
	"bytes"
	"fmt"
	"html"
	"io"
)

// Chart dimensions, in pixels.
const (
	chartWidth   = 860
	chartNames   = 210 // width of the name column
	chartValues  = 130 // width of the value column
	chartRow     = 16
	chartGap     = 30 // above each workload, with its title
	chartHead    = 54
	chartFoot    = 34
	chartMost    = 2.5 // largest ratio to the kernel; longer bars are cut
	chartScale   = float64(chartWidth-chartNames-chartValues) / chartMost
	chartNoColor = "#9aa0a6"
)

// A bar is coloured by whether it is better than the kernel's.
const (
	chartBetter = "#2a7f62"
	chartWorse  = "#c0703a"
)

// Chart draws the report as an SVG image. For the full matrix, it shows the median of each workload's first metric as a
// ratio to the kernel's, and omits the baselines. For an overview, it shows the plots.
func (r *Report) Chart(w io.Writer) error {
	if r.Overview != nil {
		return r.overviewChart(w)
	}
	// The body is drawn first, because it determines the height.
	body := chart{y: chartHead}
	for i := range r.Workloads {
		body.workload(r, &r.Workloads[i])
	}
	var c chart
	c.printf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="11">`+"\n",
		chartWidth, body.y+chartFoot)
	c.printf(`<rect width="100%%" height="100%%" fill="white"/>` + "\n")
	c.text(10, 20, `font-size="15" font-weight="bold"`, "overlayd beside the kernel's VXLAN: multiples of the kernel, medians")
	c.text(10, 38, `fill="#5f6368"`, fmt.Sprintf("Linux %s, %d cores of %s, %s; %d rounds of %g s; overlayd %s",
		r.Environment.Kernel, r.Environment.Cores, r.Environment.CPU, r.Start.UTC().Format("2006-01-02"),
		r.Method.Rounds, r.Method.Duration, r.Environment.Overlayd))
	c.printf("%s", &body.out)
	one := chartNames + chartScale
	c.printf(`<line x1="%.1f" y1="%d" x2="%.1f" y2="%d" stroke="#202124" stroke-dasharray="3 3"/>`+"\n", one, chartHead, one, body.y+4)
	c.text(int(one)-18, body.y+18, `fill="#202124"`, "kernel")
	c.printf("</svg>\n")
	if _, err := c.out.WriteTo(w); err != nil {
		return fmt.Errorf("draw the chart: %w", err)
	}
	return nil
}

// chart builds an SVG image from top to bottom.
type chart struct {
	out bytes.Buffer
	y   int
}

func (c *chart) printf(format string, args ...any) { fmt.Fprintf(&c.out, format, args...) }

func (c *chart) text(x, y int, attributes, text string) {
	c.printf(`<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

func (c *chart) workload(r *Report, w *Workload) {
	if len(w.Metrics) == 0 || !w.Metrics[0].Compared {
		return
	}
	m := &w.Metrics[0]
	drawn := false
	for i := range r.Contenders {
		e := &r.Contenders[i]
		res := r.Result(e.Name, w.Name, m.Name)
		if e.Name == e.Baseline || res == nil || res.Ratio == nil {
			continue
		}
		if !drawn {
			drawn = true
			c.y += chartGap
			better := ""
			if m.Better == Less {
				better = " (shorter is better)"
			}
			c.text(10, c.y-8, `font-weight="bold"`, fmt.Sprintf("%s, %s%s", w.Name, m.Title, better))
		}
		c.bar(e, m, res)
	}
}

func (c *chart) bar(e *Contender, m *Metric, res *Result) {
	ratio := res.Ratio.Value
	colour := chartBetter
	if (m.Better == Less) != (ratio < 1) {
		colour = chartWorse
	}
	if e.Daemon == nil { // the bare wire is only a reference
		colour = chartNoColor
	}
	cut := ""
	length := ratio
	if length > chartMost {
		length, cut = chartMost, " >"
	}
	c.text(20, c.y+11, `fill="#202124"`, e.Name)
	c.printf(`<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s"/>`+"\n", chartNames, c.y+1, length*chartScale, chartRow-4, colour)
	c.text(chartWidth-chartValues+6, c.y+11, `fill="#202124"`,
		fmt.Sprintf("%s x%s  %s %s", number(ratio, 2), cut, number(res.Median, m.Digits), m.Unit))
	c.y += chartRow
}
