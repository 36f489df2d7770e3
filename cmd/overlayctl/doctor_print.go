package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// commandToRun matches the commands of a fix that are too long for a line of prose.
var commandToRun = lazyregexp.MustCompile("run `([^`]{40,})`(?:[.,;] |$)")

// shellCommand matches up to a semicolon that is not quoted.
var shellCommand = lazyregexp.MustCompile(`(?:\$'(?:[^'\\]|\\.)*'|'[^']*'|\\.|[^;])+`)

// fixLabel begins the fix of a finding or of a step.
func (a *app) fixLabel() string { return stepIndent + a.label("Fix: ", "Remedy: ") }

// foldFix puts long commands on lines of their own, unbroken, so that they can be copied.
func (a *app) foldFix(out *strings.Builder, text string, most int) {
	for begin := a.fixLabel(); text != ""; begin = stepIndent {
		at := commandToRun.FindStringSubmatchIndex(text)
		if at == nil {
			fold(out, begin, stepIndent, text, most)
			return
		}
		fold(out, begin, stepIndent, text[:at[0]]+"run", most)
		for _, line := range shellCommand.FindAllString(text[at[2]:at[3]], -1) {
			fold(out, stepIndent+stepIndent, "", strings.TrimSpace(line), 0)
		}
		text = text[at[1]:]
	}
}

// stepIndent indents the continuation lines of a numbered paragraph.
const stepIndent = "   "

// shownFindings is how many findings are printed for a large cluster.
const shownFindings = 20

// printFindings prints a report for a terminal. withDaemon says that the daemon has taken part. listed adds the table of attempts.
func (a *app) printFindings(res *overlaydv1.DiagnoseResponse, withDaemon, listed bool) error {
	printable.Message(res) // before the colours are added
	var out strings.Builder
	shown := res.Findings
	if len(res.Nodes) > api.FewNodes {
		shown = shown[:min(len(shown), shownFindings)]
	}
	for i, f := range shown {
		weight := capital(f.Weight)
		if a.colors {
			weight = paint(weight)
		}
		fold(&out, fmt.Sprintf("%d. %s on %s: ", i+1, weight, printable.List(merge.Nodes(f))), stepIndent, headline(f), a.prose())
		a.foldAttempts(&out, f)
		if f.Effect != "" {
			fold(&out, stepIndent+"Effect: ", stepIndent, f.Effect, a.prose())
		}
		a.foldFix(&out, f.Remedy, a.prose())
		if evidence := cause.Of(f).Evidence(); evidence != "" {
			fold(&out, stepIndent+"Evidence: ", stepIndent, evidence, a.prose())
		}
		out.WriteByte('\n')
	}
	if len(shown) < len(res.Findings) {
		fmt.Fprintf(&out, "These are the worst %d of %d findings. `-o json` has all.\n\n", len(shown), len(res.Findings))
	}
	container := res.GetWatch().GetContainer()
	unexplained := len(res.Findings) == 0 && res.GetWatch().GetFailed() > 0
	allClear := len(res.Findings) == 0 && container == "" && !unexplained
	if unexplained {
		fold(&out, "", "", "Some attempts failed, and no cause was found. They may have met a container that was starting or stopping, "+
			"or a fault that is over. If that happens again, give --watch a longer time.", a.prose())
		out.WriteByte('\n')
	} else if len(res.Findings) == 0 && container != "" {
		fmt.Fprintf(&out, "No fault was found for %s.\n\n", container)
	}
	if allClear && withDaemon { // scripts look for it in the first line
		fmt.Fprintf(&out, "Nothing is wrong on %s.\n", list(res.Nodes))
	}
	// Without a daemon, scripts look for the verdict in the last line. People look in the first.
	noFault := ""
	if allClear && !withDaemon {
		noFault = fmt.Sprintf("The checks without overlayd found no fault on %s.\n", list(res.Nodes))
	}
	out.WriteString(a.label(noFault, ""))
	if listed || unexplained {
		a.listAttempts(&out, res, listed)
	}
	// Scripts compare the daemon's all-clear as a whole, so there the count of attempts goes to the standard error.
	var aside strings.Builder
	switch comparedByScripts := withDaemon && allClear && !listed && !a.terminal; {
	case res.Watch == nil:
	case comparedByScripts:
		fold(&aside, "", "", watchSummary(res), a.prose())
	default:
		fold(&out, "", "", watchSummary(res), a.prose())
	}
	for _, note := range res.Notes {
		if rest, skipped := strings.CutPrefix(note, "Left out"); skipped { // the API's words
			note = a.label("Skipped", "Left out") + rest
		}
		fold(&out, "", "", note, a.prose())
	}
	out.WriteString(a.label("", noFault))
	if len(res.Findings) > 0 || unexplained {
		fmt.Fprintf(&out, "Examined: %s.\n", list(res.Nodes))
	}
	_, err := io.WriteString(printable.Raw(a.stdout), out.String())
	if aside.Len() > 0 {
		fmt.Fprint(a.stderr, aside.String())
	}
	return err
}
