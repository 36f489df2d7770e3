package timeline

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/text/columns"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// quiet is the idle time after which a change starts a new paragraph. It exceeds gossip's suspicion timeout.
const quiet = 15 * time.Second

// printer formats changes in paragraphs, with the seconds since the start of the paragraph. A change of a daemon always begins one.
type printer struct {
	hostWidth   int
	first, last time.Time // of the paragraph
}

func newPrinter(c cluster) *printer {
	p := &printer{hostWidth: len("NODE")}
	for _, s := range c {
		p.hostWidth = max(p.hostWidth, len(s.host))
	}
	return p
}

func (p *printer) line(clock, after, host, part, text string) string {
	return printable.Line(fmt.Sprintf("%-8s  %8s  %-*s  %-6s  %s", clock, after, p.hostWidth, host, part, text)) + "\n"
}

// heading returns the titles of the columns, and says whether the history has dropped changes.
func (p *printer) heading(h *history) string {
	out := p.line("TIME", "AFTER", "NODE", "PART", "CHANGE")
	if dropped := h.Recorded - len(h.Changes); dropped > 0 {
		out += fmt.Sprintf("(the timeline keeps %d changes, and has dropped %d)\n", maxChanges, dropped)
	}
	return out
}

func (p *printer) changes(changes []change) string {
	var out strings.Builder
	for _, c := range changes {
		after := fmt.Sprintf("+%.2f s", max(0, c.At.Sub(p.first).Seconds()))
		if c.Part == partDaemon || c.At.Sub(p.last) > quiet {
			if !p.first.IsZero() {
				out.WriteByte('\n')
			}
			p.first, after = c.At, ""
		}
		p.last = c.At
		out.WriteString(p.line(c.At.Local().Format(time.TimeOnly), after, c.Host, c.Part, c.Text))
	}
	return out.String()
}

// table formats what each node believes now, below an empty line.
func table(views []view) string {
	rows := [][]string{{"NODE", "ROLE", "TERM", "LEADER", "LOG", "COMMIT", "APPLIED", "GOSSIP"}}
	for _, v := range views {
		rows = append(rows, tableRow(v))
	}
	var layout columns.Layout
	layout.Widen(rows...)

	var out strings.Builder
	out.WriteByte('\n')
	for _, row := range rows {
		out.WriteString(layout.Line(row) + "\n")
	}
	return out.String()
}

// tableRow returns the cells for one node.
func tableRow(v view) []string {
	role, gossip := string(v.status), "-"
	if v.status == running {
		role, gossip = cmp.Or(v.GetRaft().GetRole(), "worker"), beliefs(v)
	}
	raft := []string{"-", "-", "-", "-", "-"}
	if r := v.GetRaft(); r != nil && r.Role != roleStopped {
		leader := printable.Line(cmp.Or(r.Leader, "none"))
		raft = []string{fmt.Sprint(r.Term), leader, fmt.Sprint(r.LastIndex), fmt.Sprint(r.CommitIndex), fmt.Sprint(r.AppliedIndex)}
	}
	return slices.Concat([]string{v.host, printable.Line(role)}, raft, []string{printable.Line(gossip)})
}

// beliefs lists the nodes that a node's gossip does not hold alive, such as "dead: h1 h2; suspect: h3".
func beliefs(v view) string {
	var states []string
	names := map[string][]string{}
	for _, p := range v.Peers {
		if p.State != stateAlive && names[p.State] == nil {
			states = append(states, p.State)
		}
		names[p.State] = append(names[p.State], p.Name)
	}
	for i, state := range states {
		states[i] = state + ": " + strings.Join(names[state], " ")
	}
	return cmp.Or(strings.Join(states, "; "), "all alive")
}
