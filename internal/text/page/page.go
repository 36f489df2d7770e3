package page

import (
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/text/columns"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Width is where text is wrapped, in characters.
const Width = 100

// Page writes formatted text. It keeps the first write error and writes nothing after it.
type Page struct {
	w      io.Writer
	colour bool
	err    error
}

// New returns a Page. It uses colour on a terminal unless the user has disabled it (no-color.org).
func New(w io.Writer) *Page {
	p := &Page{w: w}
	if f, ok := printable.Raw(w).(*os.File); ok && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" {
		_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
		p.colour = err == nil
	}
	return p
}

// Coloured reports whether styles show.
func (p *Page) Coloured() bool { return p.colour }

// Err returns the first error of the writer.
func (p *Page) Err() error { return p.err }

// ANSI styles.
const (
	Bold  = "1"
	Faint = "2"
	Red   = "31"
	Green = "32"
	Cyan  = "36"
)

// Styled is escaped text with the page's own styles.
type Styled string

// Style escapes text and gives it one of the ANSI styles.
func (p *Page) Style(code, text string) Styled {
	text = printable.Text(text)
	if !p.colour || text == "" {
		return Styled(text)
	}
	return Styled("\x1b[" + code + "m" + text + "\x1b[0m")
}

// escaped formats a value and escapes the result.
type escaped struct{ value any }

func (e escaped) Format(f fmt.State, verb rune) {
	fmt.Fprint(f, printable.Text(fmt.Sprintf(fmt.FormatString(f, verb), e.value)))
}

// Printf escapes all arguments that are not styled.
func (p *Page) Printf(format string, args ...any) {
	safe := make([]any, len(args))
	for i, arg := range args {
		switch arg.(type) {
		case Styled, int: // an int may be the width of %*s
			safe[i] = arg
		default:
			safe[i] = escaped{arg}
		}
	}
	if p.err == nil {
		_, p.err = fmt.Fprintf(printable.Raw(p.w), format, safe...)
	}
}

// Section begins a part with a title and a sentence that explains it.
func (p *Page) Section(title, explanation string) {
	p.Printf("\n%s\n", p.Style(Bold, title))
	if explanation != "" {
		p.Printf("%s\n", p.Style(Faint, Wrap(explanation, Width)))
	}
}

// Rows is a table: the first row holds the titles. A column whose title begins with a space is aligned to
// the right.
type Rows [][]string

// Add appends a row.
func (r *Rows) Add(cells ...string) { *r = append(*r, cells) }

// Table writes aligned columns.
func (p *Page) Table(r Rows) {
	layout := columns.Layout{Indent: "  ", Columns: make([]columns.Column, len(r[0]))}
	for i, title := range r[0] {
		r[0][i], layout.Columns[i].Right = strings.CutPrefix(title, " ")
	}
	layout.Widen(r...)
	for n, row := range r {
		text := layout.Line(row)
		if n == 0 {
			p.Printf("%s\n", p.Style(Faint, text))
		} else {
			p.Printf("%s\n", text)
		}
	}
}

// Wrap breaks text at spaces into lines of at most width.
func Wrap(text string, width int) string {
	var out strings.Builder
	column := 0
	for i, word := range strings.Fields(text) {
		n := utf8.RuneCountInString(word)
		switch {
		case i == 0:
		case column+1+n > width:
			out.WriteByte('\n')
			column = 0
		default:
			out.WriteByte(' ')
			column++
		}
		out.WriteString(word)
		column += n
	}
	return out.String()
}
