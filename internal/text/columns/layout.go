package columns

import (
	"strings"
	"unicode/utf8"
)

// Gap separates two columns.
const Gap = "  "

// Column is the format of one column.
type Column struct {
	Width  int  // in runes
	Right  bool // the cells are aligned to the right
	Hidden bool // the column is not printed
}

// Layout is the format of a table. The zero value aligns all columns to the left.
type Layout struct {
	Indent  string // begins each line
	Columns []Column

	// Paint adds terminal colours to a cell. They do not count as width. It may be nil.
	Paint func(cell string) string
}

// Widen makes room for the cells of rows. It adds columns as needed.
func (l *Layout) Widen(rows ...[]string) {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(l.Columns) {
				l.Columns = append(l.Columns, Column{})
			}
			l.Columns[i].Width = max(l.Columns[i].Width, utf8.RuneCountInString(cell))
		}
	}
}

// Width returns the length in runes of a line that fills all visible columns.
func (l *Layout) Width() int {
	width := utf8.RuneCountInString(l.Indent)
	gap := 0
	for _, column := range l.Columns {
		if column.Hidden {
			continue
		}
		width += gap + column.Width
		gap = len(Gap)
	}
	return width
}

// Line formats a row, without trailing spaces or a newline. A cell that was not passed to Widen may overflow its column.
func (l *Layout) Line(row []string) string {
	cells := make([]string, 0, len(row))
	for i, cell := range row {
		var column Column
		if i < len(l.Columns) {
			column = l.Columns[i]
		}
		if !column.Hidden {
			cells = append(cells, l.align(cell, column))
		}
	}
	return strings.TrimRight(l.Indent+strings.Join(cells, Gap), " ")
}

func (l *Layout) align(cell string, column Column) string {
	padding := strings.Repeat(" ", max(0, column.Width-utf8.RuneCountInString(cell)))
	if l.Paint != nil {
		cell = l.Paint(cell)
	}
	if column.Right {
		return padding + cell
	}
	return cell + padding
}
