package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/overlayd/overlayd/internal/printable"
)

// column is one column of a table.
type column struct {
	title string
	right bool // numbers line up at their last digit
	spare int  // on narrow terminals, that with the lowest number is left out first; 0 = it stays
}

// columnGap is between columns.
const columnGap = "  "

// table prints rows in aligned columns. Rows wait for flush, which sets the widths by what there is so far;
// rows that come after it are printed with those widths at least.
type table struct {
	w       io.Writer
	columns []column
	rows    [][]string
	notes   map[int][]string // lines below a row, by its index
	widths  []int
	hidden  []bool // columns for which the terminal has no room
	most    int    // characters of a line; 0 = any number
	none    string // what a terminal shows where there are no rows
	begun   bool   // rows have been printed, and with them the columns are settled
	colors  bool
}

// newTable begins a table on the standard output.
func (a *app) newTable(columns ...column) *table {
	t := newTable(a.stdout, columns...)
	t.colors = a.colors
	if a.output != formatWide {
		t.most = a.width
	}
	return t
}

func newTable(w io.Writer, columns ...column) *table {
	t := &table{w: w, columns: columns, notes: make(map[int][]string)}
	var titles []string
	for _, c := range columns {
		titles = append(titles, c.title)
	}
	t.widths, t.hidden = make([]int, len(columns)), make([]bool, len(columns))
	t.add(titles...)
	return t
}

func left(title string) column  { return column{title: title} }
func right(title string) column { return column{title: title, right: true} }

// or is a column that may be left out; see column.spare.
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

// flush prints the rows that wait.
func (t *table) flush() error {
	for _, row := range t.rows {
		for i, c := range row {
			t.widths[i] = max(t.widths[i], utf8.RuneCountInString(c))
		}
	}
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
		var line strings.Builder
		for i, c := range row {
			if t.hidden[i] {
				continue
			}
			pad := strings.Repeat(" ", t.widths[i]-utf8.RuneCountInString(c))
			if t.colors {
				c = paint(c)
			}
			if line.Len() > 0 {
				line.WriteString(columnGap)
			}
			if t.columns[i].right {
				line.WriteString(pad + c)
			} else {
				line.WriteString(c + pad)
			}
		}
		out.WriteString(strings.TrimRight(line.String(), " ") + "\n")
		for _, note := range t.notes[n] {
			fold(&out, noteIndent, noteIndent+"  ", note, t.most)
		}
	}
	t.rows, t.notes = nil, make(map[int][]string)
	_, err := io.WriteString(printable.Raw(t.w), out.String()) // add and fold have escaped the text
	return err
}

// count writes a number with its thousands apart.
func count(n uint64) string {
	s := strconv.FormatUint(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// plural writes a number of things, in English.
func plural(n uint64, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return count(n) + " " + thing + "s"
}

// span writes a duration in its one or two largest units: what matters about an age is its size.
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

// ago writes how long a moment is past.
func ago(now, then time.Time) string {
	if now.Sub(then) < time.Second {
		return "just now"
	}
	return span(now.Sub(then)) + " ago"
}
