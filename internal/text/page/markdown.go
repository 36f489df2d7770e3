package page

import (
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/overlayd/overlayd/internal/text/markdown"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var (
	word     = regexp.MustCompile("(?:`[^`]+`|\\S)+") // a code span is not broken
	emphasis = regexp.MustCompile(markdown.Inline)
)

// Markdown writes paragraphs and list items wrapped to width, and headings. Blocks that are fenced or indented by four spaces stay
// as they are. On a terminal, `code` and **bold** get a style instead of their marks.
func (p *Page) Markdown(text string, width int) {
	for _, b := range markdown.Blocks(strings.Trim(text, "\n")) {
		switch b.Kind {
		case markdown.Blank:
			p.Printf("\n")
		case markdown.Heading:
			p.Printf("%s\n", p.Style(Bold, b.Text))
		case markdown.Code:
			p.code(b.Text)
		case markdown.Paragraph:
			p.paragraph(b.Text, 0, width)
		default:
			p.paragraph(b.Mark+" "+b.Text, len(b.Mark)+1, width)
		}
	}
}

func (p *Page) code(text string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if line != "" {
			p.Printf("    %s", p.Style(Cyan, line))
		}
		p.Printf("\n")
	}
}

// paragraph wraps text, and indents all lines but the first.
func (p *Page) paragraph(text string, indent, width int) {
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
			bold = !bold
			if bold {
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
