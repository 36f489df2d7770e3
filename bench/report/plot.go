package report

import (
	"cmp"
	"fmt"
	"html"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/bench/internal/stats"
)

// Sizes of a plot, in pixels.
const (
	plotWidth  = 440
	plotTop    = 28 // below the title
	barRow     = 22
	curveLeft  = 48
	curveRight = plotWidth - 20
	curveArea  = 190 // height
)

// color returns the color of a contender, which in an overview is the same on every wire. The colors stay distinct for
// color-blind readers.
func (r *Report) color(c *Contender) string {
	const blue, pink = "#0072b2", "#cc79a7"
	if c.Group != "" {
		if slices.ContainsFunc(r.groups(), func(g Group) bool { return g.Subject == c.Name }) {
			return blue
		}
		return pink
	}
	i := slices.IndexFunc(r.Contenders, func(x Contender) bool {
		return x.Name == c.Name || r.Overview != nil && x.Name+"-"+c.Wire == c.Name
	})
	return []string{"#8c8c8c", "#e69f00", blue, "#56b4e9", "#009e73", pink, "#d55e00"}[i%7]
}

// plot is one SVG figure. Its text has the CSS color of its surroundings.
type plot struct {
	chart
	title string
}

func newPlot(title string) *plot {
	p := &plot{chart{y: plotTop}, title}
	p.text(0, 15, `font-weight="bold" font-size="13"`, title)
	return p
}

// svg returns the finished figure at a position.
func (p *plot) svg(x, y int) string {
	return fmt.Sprintf(
		`<svg x="%d" y="%d" width="%d" height="%d" viewBox="0 0 %[3]d %[4]d" role="img" aria-label="%[5]s" `+
			`fill="currentColor" font-family="sans-serif" font-size="12">`+"\n%s</svg>\n",
		x, y, plotWidth, p.y, html.EscapeString(p.title), &p.out)
}

// bar is one row of a bar plot. Its whisker covers the interval.
type bar struct {
	stats.Interval
	name, color, label string
	apart              bool // a gap precedes it
}

// barPlot cuts whiskers at limit. It returns nil if no bar has a length.
func barPlot(title string, bars []bar, limit float64) *plot {
	most, left := 0.0, 0
	for _, b := range bars {
		most, left = max(most, min(limit, b.High)), max(left, min(220, 12+7*len(b.name)))
	}
	if most == 0 {
		return nil
	}
	p := newPlot(title)
	x := func(v float64) float64 { return float64(left) + min(1, max(0, v)/most)*float64(plotWidth-left-56) }
	for _, b := range bars {
		if b.apart {
			p.y += barRow / 2
		}
		p.text(0, p.y+13, "", b.name)
		p.printf(`<rect class="bar" x="%d" y="%d" width="%.1f" height="16" fill="%s"><title>%s to %s</title></rect>`+"\n",
			left, p.y, x(b.Value)-x(0), b.color, short(b.Low), short(b.High))
		p.printf(`<path class="spread" d="M%.1f %dv8m0-4H%.1fm0-4v8" stroke="currentColor" fill="none"/>`+"\n",
			x(b.Low), p.y+4, x(b.High))
		p.text(plotWidth, p.y+13, `text-anchor="end"`, b.label)
		p.y += barRow
	}
	return p
}

// bars draws the median of each contender, with a whisker from the lowest round to the highest. It returns nil without results.
func (r *Report) bars(titlePrefix string, contenders []Contender, w *Workload, m *Metric) *plot {
	var all []bar
	for i, c := range contenders {
		if res := r.Result(c.Name, w.Name, m.Name); res != nil {
			all = append(all, bar{
				Interval: stats.Interval{Value: res.Median, Low: res.Min, High: res.Max},
				name:     c.Name, color: r.color(&c), label: res.median(),
				apart: r.Overview != nil && i > 0 && c.Wire != contenders[i-1].Wire,
			})
		}
	}
	return barPlot(titlePrefix+fmt.Sprintf("%s, %s (%s is better)", w.Name, m.Title, m.Better), all, math.Inf(1))
}

// curve is one line of a plot.
type curve struct {
	name, style string
	points      [][2]float64
}

// tick is a labelled position on the x axis.
type tick struct {
	at    float64
	label string
}

// curves draws lines over a logarithmic y axis. It returns nil unless there are two ticks.
func curves(title, xTitle string, ticks []tick, all []curve) *plot {
	low, high := [2]float64{math.Inf(1), math.Inf(1)}, [2]float64{math.Inf(-1), math.Inf(-1)}
	for i := range all {
		all[i].points = slices.DeleteFunc(all[i].points, func(v [2]float64) bool { return !(v[1] > 1e-9 && v[1] < 1e12) })
		slices.SortFunc(all[i].points, func(a, b [2]float64) int { return cmp.Compare(a[0], b[0]) })
		for _, v := range all[i].points {
			low, high = [2]float64{min(low[0], v[0]), min(low[1], v[1])}, [2]float64{max(high[0], v[0]), max(high[1], v[1])}
		}
	}
	if len(ticks) < 2 || !(low[0] < high[0]) {
		return nil
	}
	a := axes{left: low[0], right: high[0], bottom: math.Log10(low[1]) - 0.2, top: math.Log10(high[1]) + 0.2}
	p := newPlot(title)
	p.drawGrid(a)
	p.drawXAxis(a, xTitle, ticks)
	p.drawCurves(a, all)
	return p
}

// axes maps values to pixels.
type axes struct {
	left, right float64 // the range of x
	bottom, top float64 // the range of log10(y)
}

func (a axes) x(v float64) float64 {
	return curveLeft + (v-a.left)/(a.right-a.left)*(curveRight-curveLeft)
}

func (a axes) y(v float64) float64 { return plotTop + (a.top-math.Log10(v))/(a.top-a.bottom)*curveArea }

// drawGrid draws a labelled line at each power of ten. A short axis also gets lines at 2 and 5 times those.
func (p *plot) drawGrid(a axes) {
	steps := []float64{1}
	if a.top-a.bottom < 4 {
		steps = []float64{1, 2, 5}
	}
	for decade := int(math.Floor(a.bottom)); float64(decade) <= a.top; decade++ {
		for _, step := range steps {
			v := step * math.Pow10(decade)
			if y := a.y(v); y >= plotTop && y <= plotTop+curveArea {
				p.printf(`<path d="M%d %.1fH%d" stroke="currentColor" opacity=".15"/>`+"\n", curveLeft, y, curveRight)
				p.text(curveLeft-6, int(y)+4, `text-anchor="end"`, number(v, max(0, -decade)))
			}
		}
	}
}

func (p *plot) drawXAxis(a axes, xTitle string, ticks []tick) {
	p.y += curveArea + 16
	last := math.Inf(-1)
	slices.SortFunc(ticks, func(a, b tick) int { return cmp.Compare(a.at, b.at) })
	for _, t := range ticks {
		if a.x(t.at)-last >= 30 { // or the labels would overlap
			last = a.x(t.at)
			p.text(int(last), p.y, `text-anchor="middle"`, t.label)
		}
	}
	p.y += 16
	p.text((curveLeft+curveRight)/2, p.y, `text-anchor="middle"`, xTitle)
}

// drawCurves draws the curves and their legend.
func (p *plot) drawCurves(a axes, all []curve) {
	legend := plotWidth
	for _, c := range all {
		if len(c.points) == 0 {
			continue
		}
		p.printf(`<polyline fill="none" stroke-width="2" %s points="`, c.style)
		for _, v := range c.points {
			p.printf("%.1f,%.1f ", a.x(v[0]), a.y(v[1]))
		}
		width := 34 + 7*len(c.name)
		if legend+width > plotWidth {
			legend, p.y = curveLeft, p.y+18
		}
		p.printf(`"/><path d="M%d %dh18" stroke-width="3" %s/>`+"\n", legend, p.y-4, c.style)
		p.text(legend+22, p.y, "", c.name)
		legend += width
	}
	p.y += 8
}

// contenderCurves returns an empty curve for each contender.
func (r *Report) contenderCurves(contenders []Contender) (all []curve) {
	for _, c := range contenders {
		all = append(all, curve{name: c.Name, style: `stroke="` + r.color(&c) + `"`})
	}
	return all
}

// sweep draws the goodput over the payload size on the first wire, or returns nil.
func (r *Report) sweep() *plot {
	o := r.Overview
	if o == nil {
		return nil
	}
	var ticks []tick
	contenders := r.byWire()[0]
	all, theory := r.contenderCurves(contenders), curve{name: "theory", style: `stroke="currentColor" stroke-dasharray="4 3"`}
	for _, w := range r.Workloads {
		named := 0.0
		for i, c := range contenders {
			size, goodput := r.Result(c.Name, w.Name, sizeMetric), r.Result(c.Name, w.Name, goodputMetric)
			if size != nil && goodput != nil && size.Median > 0 {
				all[i].points = append(all[i].points, [2]float64{math.Log2(size.Median), goodput.Median})
				if named == 0 || c.Name == o.Subject {
					named = size.Median
				}
			}
		}
		if named > 0 {
			ticks = append(ticks, tick{math.Log2(named), number(named, 0)})
			theory.points = append(theory.points, [2]float64{math.Log2(named), o.LinkRate * o.efficiency(named)})
		}
	}
	return curves("UDP goodput by size, Gb/s", "bytes of payload", ticks, append(all, theory))
}

// distribution draws the metrics of a workload that are named as percentiles, such as p50 and p999. It returns nil if there are none.
func (r *Report) distribution(w *Workload, contenders []Contender) *plot {
	var ticks []tick
	all := r.contenderCurves(contenders)
	for _, m := range w.Metrics {
		digits, ok := strings.CutPrefix(m.Name, "p")
		q, err := strconv.ParseFloat("0."+digits, 64)
		if !ok || err != nil || q <= 0 || q >= 1 {
			continue
		}
		at := math.Log(q / (1 - q)) // stretches the tails
		ticks = append(ticks, tick{at, fmt.Sprintf("%.4g", 100*q)})
		for i, c := range contenders {
			if res := r.Result(c.Name, w.Name, m.Name); res != nil {
				all[i].points = append(all[i].points, [2]float64{at, res.Median})
			}
		}
	}
	return curves(w.Name+", latency distribution, us", "percentile", ticks, all)
}

// plots returns the bars of the compared metrics, and the curves. An overview has bars only for its headline metrics.
func (r *Report) plots() (bars, lines []*plot) {
	groups := [][]Contender{r.Contenders}
	if r.Overview != nil {
		groups = r.byWire()
	}
	for _, w := range r.Workloads {
		for _, contenders := range groups {
			lines = append(lines, r.distribution(&w, contenders))
		}
		for _, m := range w.Metrics {
			if m.Headline != "" || m.Compared && r.Overview == nil {
				bars = append(bars, r.bars("", r.ungrouped(), &w, &m))
			}
		}
	}
	bars = append(bars, r.groupBars()...)
	if len(groups) == 1 {
		lines = slices.Insert(lines, 0, r.sweep())
	} else { // the distributions of two wires stay side by side
		lines = append(lines, r.sweep())
	}
	lines = append(lines, r.rateCurves())
	missing := func(p *plot) bool { return p == nil }
	return slices.DeleteFunc(bars, missing), slices.DeleteFunc(lines, missing)
}

// captions explains the names in a chart that do not explain themselves.
func (r *Report) captions() (lines []string) {
	for _, contenders := range r.byWire()[1:] {
		lines = append(lines, fmt.Sprintf("-%s: on a %s", contenders[0].Wire, r.wireAbout(contenders[0].Wire)))
	}
	for _, g := range r.groups() {
		lines = append(lines, g.Name+": "+g.Title)
	}
	if w := r.workload(loadedWorkload); w != nil {
		lines = append(lines, w.Name+": "+w.About)
	}
	return lines
}

// overviewChart arranges the plots of an overview as one SVG image with two columns.
func (r *Report) overviewChart(w io.Writer) error {
	const gap = 24
	var body strings.Builder
	bars, lines := r.plots()
	if ranking := r.costPlot(r.costs()); ranking != nil {
		bars = slices.Insert(bars, 0, ranking)
	}
	y := gap
	for _, line := range r.captions() {
		fmt.Fprintf(&body, `<text x="%d" y="%d" fill="currentColor" font-family="sans-serif" font-size="12">%s</text>`+"\n",
			gap, y, html.EscapeString(line))
		y += 18
	}
	for _, group := range [][]*plot{bars, lines} {
		for pair := range slices.Chunk(group, 2) {
			height := 0
			for i, p := range pair {
				body.WriteString(p.svg(gap+i*(plotWidth+2*gap), y))
				height = max(height, p.y)
			}
			y += height + gap
		}
	}
	_, err := fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" `+
		`color="#202124">`+"\n"+
		`<rect width="100%%" height="100%%" fill="white"/>`+"\n%s</svg>\n", 2*plotWidth+4*gap, y, &body)
	return err
}
