package main

import (
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// proseWidth is the maximum line length for prose.
const proseWidth = 100

// screenWidth returns the terminal width. It returns 0 if stdout is not a terminal, so that scripts get every column.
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

// prose returns the width at which to wrap prose.
func (a *app) prose() int {
	if a.width == 0 {
		return proseWidth
	}
	return min(a.width, proseWidth)
}

// fold writes begin and then text, word-wrapped at most characters. Continuation lines start with indent. If most is 0,
// it does not wrap.
func fold(out *strings.Builder, begin, indent, text string, most int) {
	out.WriteString(begin)
	at, empty := width(begin), true
	for i, word := range strings.Split(printable.Line(text), " ") { // preserves alignment spaces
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

// fit hides optional columns until the rows fit in most characters. It hides empty columns first, then goes by
// column.spare.
func (t *table) fit(most int) {
	blank := func(i int) bool { // the first row has the titles
		return !slices.ContainsFunc(t.rows[1:], func(row []string) bool { return row[i] != "-" })
	}
	for t.layout.Width() > most {
		worst := -1
		for i, c := range t.columns {
			if c.spare == 0 || t.layout.Columns[i].Hidden {
				continue
			}
			if worst < 0 {
				worst = i
				continue
			}
			emptier := blank(i) && !blank(worst)
			lessImportant := blank(i) == blank(worst) && c.spare < t.columns[worst].spare
			if emptier || lessImportant {
				worst = i
			}
		}
		if worst < 0 {
			return
		}
		t.layout.Columns[worst].Hidden = true
	}
}
