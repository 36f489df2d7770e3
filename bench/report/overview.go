package report

import (
	"cmp"
	"fmt"
	"math"
	"strings"
)

// overviewWidth is the width of an overview and of a comparison, in columns.
const overviewWidth = 100

// Overview marks the report of a short run between two hosts, which prints as one screen.
type Overview struct {
	Title       string       `json:"title"`
	Hosts       []string     `json:"hosts"`   // a line for each machine
	Subject     string       `json:"subject"` // the contender that the summary compares with its baseline
	Bottlenecks []Bottleneck `json:"bottlenecks,omitempty"`
	// The theoretical goodput of a payload is LinkRate * payload / (payload + Headers + Overhead).
	LinkRate float64 `json:"link_gbps"`      // the highest rate of Ethernet frames in any TCP workload
	Headers  int     `json:"header_bytes"`   // Ethernet, IP and UDP
	Overhead int     `json:"overhead_bytes"` // of the encapsulation
}

// Bottleneck is something that limits the subject. The first of a report matters most.
type Bottleneck struct {
	Kind    string `json:"kind"` // rate, loss, link, window, fast_path, offload, mtu or core
	Finding string `json:"finding"`
	Fix     string `json:"fix"`
}

// The workloads of a size sweep have these metrics.
const sizeMetric, goodputMetric = "size", "goodput"

// efficiency is the share of the link that a payload of this size can have.
func (o *Overview) efficiency(size float64) float64 {
	return size / (size + float64(o.Headers+o.Overhead))
}

// short formats a number with three significant digits.
func short(v float64) string {
	if v == 0 {
		return "0"
	}
	return number(v, max(0, min(6, 2-int(math.Floor(math.Log10(math.Abs(v)))))))
}

// median formats a result that may be missing.
func (res *Result) median() string {
	if res == nil {
		return "-"
	}
	return short(res.Median)
}

func (p *printer) overview(r *Report) {
	o := r.Overview
	for _, h := range o.Hosts {
		p.text("", h)
	}
	if rows := r.sweepRows(); len(rows) > 1 {
		p.printf("\n")
		p.text("", "UDP goodput in Gb/s by payload size. "+o.theory())
		p.table(rows)
	}
	p.failures(r)
	p.warnings(r)
	p.printf("\n")
	p.text("", o.Title)
	rows, verdict := r.summary()
	p.table(rows)
	for _, line := range verdict {
		p.text("", line)
	}
	for _, b := range o.Bottlenecks {
		p.printf("\n")
		p.text("Limit: ", b.Finding)
		p.text("Fix:   ", b.Fix)
	}
}

func (o *Overview) theory() string {
	if o.LinkRate == 0 {
		return "The theoretical goodput needs a TCP workload."
	}
	return fmt.Sprintf("Theory is what the %s Gb/s that TCP reached on the wire leave after %d bytes of headers and %d bytes of VXLAN overhead.",
		short(o.LinkRate), o.Headers, o.Overhead)
}

// sweepRows returns a row for each size. The largest size differs between contenders, so its row shows the subject's.
func (r *Report) sweepRows() []row {
	o, title := r.Overview, row{"BYTES"}
	for _, c := range r.Contenders {
		title = append(title, c.Name)
	}
	rows := []row{append(title, "theory", "of the wire")}
	for _, w := range r.Workloads {
		size, cells := r.Result(o.Subject, w.Name, sizeMetric), row{""}
		for _, c := range r.Contenders {
			size, cells = cmp.Or(size, r.Result(c.Name, w.Name, sizeMetric)), append(cells, r.Result(c.Name, w.Name, goodputMetric).median())
		}
		if size != nil {
			share, theory := o.efficiency(size.Median), "-"
			if cells[0] = number(size.Median, 0); o.LinkRate > 0 {
				theory = short(o.LinkRate * share)
			}
			rows = append(rows, append(cells, theory, number(100*share, 0)+" %"))
		}
	}
	return rows
}

// summary returns a table of the headline metrics, and sentences that say which differences exceed the noise.
func (r *Report) summary() (rows []row, verdict []string) {
	rows = []row{{""}}
	for _, c := range r.Contenders {
		rows = append(rows, row{c.Name})
	}
	subject := cmp.Or(r.contender(r.Overview.Subject), new(Contender))
	ratios, by := row{subject.Name + "/" + subject.Baseline}, map[string][]string{}
	for _, w := range r.Workloads {
		for _, m := range w.Metrics {
			if m.Headline == "" {
				continue
			}
			rows[0] = append(rows[0], m.Headline)
			for i, c := range r.Contenders {
				rows[i+1] = append(rows[i+1], r.Result(c.Name, w.Name, m.Name).median())
			}
			cell, own, base := "-", r.Result(subject.Name, w.Name, m.Name), r.Result(subject.Baseline, w.Name, m.Name)
			if own != nil && own.Ratio != nil && base != nil {
				v := judge(&m, base, own)
				cell, by[v] = number(own.Ratio.Value, 2), append(by[v], m.Headline)
			}
			ratios = append(ratios, cell)
		}
	}
	if len(by) == 0 {
		return rows, nil
	}
	if r.Method.Rounds < 2 {
		return append(rows, ratios), []string{"One round cannot show the noise: use --rounds 3 or more."}
	}
	for _, v := range []string{better, worse} {
		verdict = append(verdict, fmt.Sprintf("%s, beyond the noise: %s", v, cmp.Or(strings.Join(by[v], ", "), "nothing")))
	}
	return append(rows, ratios), verdict
}
