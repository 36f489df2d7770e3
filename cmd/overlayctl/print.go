package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/text/columns"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// column is one column of a table.
type column struct {
	title string
	right bool // right-aligned
	spare int  // narrow terminals hide the lowest number first; 0 = never hidden
}

// table prints rows in aligned columns. Rows are buffered until flush, which computes the widths. A later flush can
// widen columns but never narrows them.
type table struct {
	w       io.Writer
	columns []column
	rows    [][]string
	notes   map[int][]string // lines below a row, by its index
	layout  columns.Layout
	most    int    // maximum line width; 0 = unlimited
	none    string // shown on a terminal instead of an empty table
	begun   bool   // rows have been printed, so the set of columns is fixed
}

// newTable begins a table on the standard output.
func (a *app) newTable(specs ...column) *table {
	t := newTable(a.stdout, specs...)
	if a.colors {
		t.layout.Paint = paint
	}
	if a.output != formatWide {
		t.most = a.width
	}
	return t
}

func newTable(w io.Writer, specs ...column) *table {
	t := &table{w: w, columns: specs, notes: make(map[int][]string)}
	var titles []string
	for _, c := range specs {
		titles = append(titles, c.title)
		t.layout.Columns = append(t.layout.Columns, columns.Column{Right: c.right})
	}
	t.add(titles...)
	return t
}

func left(title string) column  { return column{title: title} }
func right(title string) column { return column{title: title, right: true} }

// or marks the column as optional; see column.spare.
func (c column) or(spare int) column {
	c.spare = spare
	return c
}

// add puts one row into the table. An empty cell is shown as a dash.
func (t *table) add(cells ...string) {
	for i, c := range cells {
		cells[i] = cmp.Or(printable.Line(c), "-")
	}
	t.rows = append(t.rows, cells)
}

// noteIndent is in front of the lines below a row.
const noteIndent = "    "

// note puts a line below the row added last.
func (t *table) note(line string) {
	last := len(t.rows) - 1
	t.notes[last] = append(t.notes[last], line)
}

// flush prints the buffered rows.
func (t *table) flush() error {
	t.layout.Widen(t.rows...)
	if t.most > 0 && !t.begun {
		if t.none != "" && len(t.rows) == 1 {
			t.rows, t.begun = nil, true
			_, err := io.WriteString(t.w, t.none+"\n")
			return err
		}
		t.fit(t.most)
	}
	t.begun = true
	var out strings.Builder
	for n, row := range t.rows {
		out.WriteString(t.layout.Line(row) + "\n")
		for _, note := range t.notes[n] {
			fold(&out, noteIndent, noteIndent+"  ", note, t.most)
		}
	}
	t.rows, t.notes = nil, make(map[int][]string)
	_, err := io.WriteString(printable.Raw(t.w), out.String()) // add and fold have escaped the text
	return err
}

// count formats n with thousands separators.
func count(n uint64) string {
	s := strconv.FormatUint(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// plural formats a count with its noun, such as "2 nodes".
func plural(n uint64, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return count(n) + " " + thing + "s"
}

// span formats a duration using at most its two largest units.
func span(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Second:
		return "0s"
	case d < time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", d/time.Minute, d%time.Minute/time.Second)
	case d < day:
		return fmt.Sprintf("%dh%dm", d/time.Hour, d%time.Hour/time.Minute)
	default:
		return fmt.Sprintf("%dd%dh", d/day, d%day/time.Hour)
	}
}

// ago formats the time elapsed since then.
func ago(now, then time.Time) string {
	if now.Sub(then) < time.Second {
		return "just now"
	}
	return span(now.Sub(then)) + " ago"
}
