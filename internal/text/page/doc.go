// Package page writes text for people: wrapped paragraphs, tables and a little Markdown, in colour on a terminal. It escapes all
// that it is given.
//
// A Page belongs to one goroutine. The package starts none, and imports only internal/text/columns, internal/text/printable and
// internal/text/markdown of this module.
package page
