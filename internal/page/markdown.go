package page

import (
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/overlayd/overlayd/internal/printable"
)

var (
	listItem = regexp.MustCompile(`^(?:[-*]|\d+\.) +`)
	word     = regexp.MustCompile("(?:`[^`]+`|\\S)+") // a code span is not broken
	emphasis = regexp.MustCompile("`[^`]+`|\\*\\*")
)

// Markdown writes paragraphs and list items wrapped to width, and headings. Blocks that are fenced or indented by four spaces stay
// as they are. On a terminal, `code` and **bold** get a style instead of their marks.
func (p *Page) Markdown(text string, width int) {
	var paragraph []string
	flush := func() {
		if len(paragraph) > 0 {
			p.paragraph(strings.Join(paragraph, " "), width)
		}
		paragraph = nil
	}
	fenced := false
	for line := range strings.Lines(strings.Trim(text, "\n")) {
		line = strings.TrimRight(line, " \t\r\n")
		switch {
		case strings.HasPrefix(line, "```"):
			flush()
			fenced = !fenced
		case line == "":
			flush()
			p.Printf("\n")
		case fenced:
			p.Printf("    %s\n", p.Style(Cyan, line))
		case len(paragraph) == 0 && (strings.HasPrefix(line, "    ") || line[0] == '\t'):
			p.Printf("%s\n", p.Style(Cyan, line))
		case strings.HasPrefix(strings.TrimLeft(line, "#"), " ") && line[0] == '#':
			flush()
			p.Printf("%s\n", p.Style(Bold, strings.TrimLeft(line, "# ")))
		case listItem.MatchString(line):
			flush()
			fallthrough
		default:
			paragraph = append(paragraph, line)
		}
	}
	flush()
}

// paragraph wraps one paragraph, or one list item with a hanging indent.
func (p *Page) paragraph(text string, width int) {
	indent := len(listItem.FindString(text))
	var out strings.Builder
	column, bold := 0, false
	for i, w := range word.FindAllString(printable.Text(text), -1) {
		n := utf8.RuneCountInString(w)
		switch {
		case i == 0:
		case column+1+n > width:
			out.WriteString("\n" + strings.Repeat(" ", indent))
			column = indent
		default:
			out.WriteByte(' ')
			column++
		}
		column += n
		out.WriteString(emphasis.ReplaceAllStringFunc(w, func(mark string) string {
			switch {
			case mark != "**" && p.colour:
				return "\x1b[" + Cyan + "m" + strings.Trim(mark, "`") + "\x1b[39m"
			case mark != "**":
				return mark
			case !p.colour:
				return ""
			}
			if bold = !bold; bold {
				return "\x1b[" + Bold + "m"
			}
			return "\x1b[0m"
		}))
	}
	if bold {
		out.WriteString("\x1b[0m")
	}
	p.Printf("%s\n", Styled(out.String()))
}
