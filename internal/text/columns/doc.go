// Package columns aligns the cells of text tables, for overlayctl, the labs, the course and the benchmark's report.
//
// A caller measures its rows with Layout.Widen, and then formats each with Layout.Line. A table that is printed in batches keeps
// its Layout, so its columns never shrink. Widths are counted in runes. The caller escapes the text.
//
// A Layout belongs to one goroutine. The package starts none, and imports only the standard library.
package columns
