package main

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// headline returns the problem of a finding without the attempts and the evidence at its end, which get lines of their own.
func headline(f *overlaydv1.Finding) string {
	c := cause.Of(f)
	problem := strings.TrimSuffix(f.Problem, "; "+c.Evidence())
	if slices.Contains(f.Attempts, c.Attempts()) {
		problem = strings.TrimSuffix(problem, "; "+c.Attempts())
	}
	return problem
}

// foldAttempts prints the failing attempts of a finding, except those that its headline has.
func (a *app) foldAttempts(out *strings.Builder, f *overlaydv1.Finding) {
	const most = 5
	lines := slices.DeleteFunc(slices.Clone(f.Attempts), func(line string) bool { return strings.Contains(headline(f), line) })
	label := "Failing: "
	if len(lines) < len(f.Attempts) {
		label = "Also: "
	}
	if len(lines) > most+1 {
		lines = append(lines[:most], fmt.Sprintf("%d more; see --attempts", len(lines)-most))
	}
	for _, line := range lines {
		fold(out, stepIndent+label, stepIndent+strings.Repeat(" ", len(label)), line, a.prose())
		label = strings.Repeat(" ", len(label))
	}
}

// listAttempts prints a table of all attempts, or of those that have failed.
func (a *app) listAttempts(out *strings.Builder, res *overlaydv1.DiagnoseResponse, all bool) {
	if len(res.Attempts) == 0 {
		return
	}
	t := newTable(out, left("NODE"), left("CLIENT"), left("SERVER"), left("PROTOCOL"), left("NAME"), left("OUTCOME"))
	for _, x := range res.Attempts {
		if !all && !x.Failed {
			continue
		}
		client, server := cmp.Or(x.Container, "host"), x.Server
		if x.Inbound {
			client = x.Client
		}
		if at, err := netip.ParseAddrPort(server); err == nil && (x.Protocol == "icmp" || x.Protocol == "dns") {
			server = at.Addr().String()
		}
		t.add(x.Node, client, server, x.Protocol, x.Name, outcomesOf(x))
	}
	_ = t.flush() // a strings.Builder takes everything
	out.WriteByte('\n')
}

func outcomesOf(x *overlaydv1.Attempts) string {
	var parts []string
	for _, outcome := range slices.Sorted(maps.Keys(x.Outcomes)) {
		parts = append(parts, fmt.Sprint(x.Outcomes[outcome], " ", merge.OutcomeText(outcome)))
	}
	text := strings.Join(parts, ", ")
	if x.Test {
		text += " (a test)"
	}
	if x.Failed {
		return "FAILS: " + text
	}
	if len(x.Outcomes) > 1 || x.Outcomes["answered"] == 0 {
		text += ", which is no failure"
	}
	return text
}

// watchSummary says how many attempts doctor has seen, so that nobody takes a quiet host for a healthy one.
func watchSummary(res *overlaydv1.DiagnoseResponse) string {
	w := res.Watch
	whom := cmp.Or(w.Container, plural(uint64(w.Containers), "container"))
	if w.Container == "" && len(w.Nodes) < len(res.Nodes) { // the others run an older release, or withhold their flows
		whom += " on " + list(w.Nodes)
	}
	var tests uint32
	for _, x := range res.Attempts {
		for _, n := range x.Outcomes {
			if x.Test {
				tests += n
			}
		}
	}
	watched := fmt.Sprintf("Watched %s for %v", whom, time.Duration(w.WatchMs)*time.Millisecond)
	failed := "none"
	if w.Failed > 0 {
		failed = count(uint64(w.Failed))
	}
	const longer = " If a client retries slowly, give --watch a longer time."
	switch {
	case w.Containers == 0:
		return "Saw no attempts, because no container was found."
	case w.Attempts == 0:
		return watched + ", and saw no attempts." + longer
	case w.Attempts == tests:
		return fmt.Sprintf("%s, and saw no attempts. Of %s, %s failed.%s", watched, plural(uint64(tests), "test"), failed, longer)
	case w.Sampled:
		return fmt.Sprintf("%s: of a sample of %s, %s failed.", watched, plural(uint64(w.Attempts), "attempt"), failed)
	}
	return fmt.Sprintf("%s: of %s, %s failed.", watched, plural(uint64(w.Attempts), "attempt"), failed)
}
