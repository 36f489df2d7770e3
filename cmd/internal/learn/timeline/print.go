package timeline

import (
	"cmp"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/overlayd/overlayd/internal/printable"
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
	var out strings.Builder
	out.WriteByte('\n')
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tROLE\tTERM\tLEADER\tLOG\tCOMMIT\tAPPLIED\tGOSSIP")
	for _, v := range views {
		role, raft, gossip := string(v.status), "-\t-\t-\t-\t-", "-"
		if v.status == running {
			role, gossip = cmp.Or(v.GetRaft().GetRole(), "worker"), beliefs(v)
		}
		if r := v.GetRaft(); r != nil && r.Role != roleStopped {
			leader := printable.Line(cmp.Or(r.Leader, "none"))
			raft = fmt.Sprintf("%d\t%s\t%d\t%d\t%d", r.Term, leader, r.LastIndex, r.CommitIndex, r.AppliedIndex)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", v.host, printable.Line(role), raft, printable.Line(gossip))
	}
	_ = w.Flush() // a strings.Builder does not fail
	return out.String()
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
