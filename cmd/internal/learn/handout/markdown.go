package handout

import (
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// special matches what CommonMark could take for markup. A list's number is left out, because it means the same here.
var special = lazyregexp.MustCompile("[\\\\`*_<>\\[\\]&#~|]")

// Markdown returns CommonMark, for a teacher who wants to edit the handout.
func (h *Handout) Markdown() string {
	const rule = " ______________________________"
	var out strings.Builder
	out.WriteString("# " + spansMarkdown(h.title) + "\n")
	for _, s := range h.sections {
		previous := paragraph
		for _, b := range s.blocks {
			if b.kind != previous || b.kind != item && b.kind != numbered && b.kind != choice {
				out.WriteString("\n")
			}
			previous = b.kind
			text := spansMarkdown(b.spans)
			switch b.kind {
			case heading2:
				text = "## " + text
			case heading3:
				text = "### " + text
			case item:
				text = "- " + text
			case choice:
				text = "- [ ] " + text
			case field:
				text = strings.TrimSpace(text + rule)
			case longField:
				text = strings.TrimSpace(text + strings.Repeat(rule, 3))
			case code:
				text = fenced(plain(b.spans))
			}
			out.WriteString(text + "\n")
		}
	}
	return out.String()
}

var backticks = lazyregexp.MustCompile("`{3,}")

// fenced returns a code block whose fence is longer than any in the text.
func fenced(text string) string {
	fence := "```"
	for _, run := range backticks.FindAllString(text, -1) {
		if len(run) >= len(fence) {
			fence = run + "`"
		}
	}
	return fence + "\n" + text + "\n" + fence
}

func spansMarkdown(spans []span) string {
	var out strings.Builder
	runs(spans, func(s span) bool { return s.bold }, func(run []span) {
		var text strings.Builder
		runs(run, func(s span) [2]bool { return [2]bool{s.code, s.link} }, func(run []span) {
			switch {
			case run[0].code:
				text.WriteString("`" + plain(run) + "`")
			case run[0].link:
				text.WriteString("<" + plain(run) + ">")
			default:
				text.WriteString(special.ReplaceAllString(strings.ReplaceAll(plain(run), "\n", " "), `\$0`))
			}
		})
		if run[0].bold {
			out.WriteString("**" + text.String() + "**")
		} else {
			out.WriteString(text.String())
		}
	})
	return out.String()
}
