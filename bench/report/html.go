package report

import (
	_ "embed"
	"html/template"
	"io"
)

//go:embed page.html
var pageText string

// HTML writes the report as one self-contained page without scripts. If old is not nil, the page also compares r with that run.
func (r *Report) HTML(w io.Writer, old *Report) error {
	if old == nil {
		return r.page(w, nil)
	}
	c, err := r.Compare(old, 0)
	if err != nil {
		return err
	}
	return c.HTML(w)
}

// HTML writes the page of the newer run, with the comparison.
func (c *Comparison) HTML(w io.Writer) error { return c.new.page(w, c) }

func (r *Report) page(w io.Writer, c *Comparison) error {
	page := struct {
		*Report
		Title, Started, Theory string
		Machines               []string
		Sections               []section
		Sweep                  []row
		Bars, Lines            []*plot
		Cost, Comparison       *section
		Ranking                *plot
		Runs                   []string
	}{Report: r, Title: "overlayd beside the kernel's VXLAN", Started: r.started(), Machines: r.machines()}
	page.Bars, page.Lines = r.plots()
	if o := r.Overview; o != nil {
		page.Title, page.Theory, page.Sweep = o.Title, o.theory(), r.sweepRows()
		page.Sections = r.sections()
		costs := r.costs()
		page.Cost, page.Ranking = r.costSection(costs), r.costPlot(costs)
	}
	if c != nil {
		page.Comparison, page.Runs = c.section(), c.notes()
	}
	svg := func(p *plot) template.HTML { return template.HTML(p.svg(0, 0)) } // a plot escapes its text
	return template.Must(template.New("page").Funcs(template.FuncMap{"svg": svg}).Parse(pageText)).Execute(w, page)
}
