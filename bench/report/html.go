package report

import (
	_ "embed"
	"html/template"
	"io"
)

//go:embed page.html
var pageText string

// HTML writes the report as one self-contained page without scripts. If old is not nil, the page also compares r with that run.
func (r *Report) HTML(w io.Writer, old *Report) (err error) {
	page := struct {
		*Report
		Title, Started, Theory string
		Machines               []string
		Sections               []section
		Sweep                  []row
		Bars, Lines            []*plot
		Comparison             *comparison
	}{Report: r, Title: "overlayd beside the kernel's VXLAN", Started: r.started(), Machines: r.machines()}
	page.Bars, page.Lines = r.plots()
	if o := r.Overview; o != nil {
		page.Title, page.Theory, page.Sweep = o.Title, o.theory(), r.sweepRows()
		page.Sections = r.sections()
	}
	if old != nil {
		page.Comparison, err = r.compare(old)
		if err != nil {
			return err
		}
	}
	svg := func(p *plot) template.HTML { return template.HTML(p.svg(0, 0)) } // a plot escapes its text
	return template.Must(template.New("page").Funcs(template.FuncMap{"svg": svg}).Parse(pageText)).Execute(w, page)
}
