package main

import (
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/printable"
)

// proseWidth is how long lines of prose are at most where nobody says how wide the screen is.
const proseWidth = 100

// screenWidth returns how many characters a line of the terminal has. It is 0 where the output goes elsewhere, as to a script: that gets
// every column.
func (e *environment) screenWidth() int {
	f, ok := printable.Raw(e.stdout).(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0
	}
	return int(size.Col)
}

// prose is how long lines of prose are at most.
func (a *app) prose() int {
	if a.width == 0 {
		return proseWidth
	}
	return min(a.width, proseWidth)
}

// fold writes a text behind its beginning, and breaks it between words where the line has more than most characters. Further lines
// begin with the indent. If most is 0, there is no limit.
func fold(out *strings.Builder, begin, indent, text string, most int) {
	out.WriteString(begin)
	at, empty := width(begin), true
	for i, word := range strings.Split(printable.Line(text), " ") { // spaces that line things up stay
		n := utf8.RuneCountInString(word)
		switch {
		case i == 0:
		case most > 0 && at+1+n > most && !empty:
			out.WriteString("\n" + indent)
			at, empty = width(indent), true
		default:
			out.WriteByte(' ')
			at++
		}
		out.WriteString(word)
		at += n
		empty = empty && n == 0
	}
	out.WriteByte('\n')
}

// fit leaves out columns, in the order that they state, until the rows have at most so many characters. Those go first that say nothing
// in any row.
func (t *table) fit(most int) {
	blank := func(i int) bool { // the first row has the titles
		return !slices.ContainsFunc(t.rows[1:], func(row []string) bool { return row[i] != "-" })
	}
	for t.length() > most {
		worst := -1
		for i, c := range t.columns {
			if c.spare == 0 || t.hidden[i] {
				continue
			}
			if worst < 0 || blank(i) && !blank(worst) || blank(i) == blank(worst) && c.spare < t.columns[worst].spare {
				worst = i
			}
		}
		if worst < 0 {
			return
		}
		t.hidden[worst] = true
	}
}

// length is how many characters a row has.
func (t *table) length() int {
	sum := -len(columnGap)
	for i, w := range t.widths {
		if !t.hidden[i] {
			sum += len(columnGap) + w
		}
	}
	return sum
}
