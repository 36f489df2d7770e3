// Package handout makes a printable worksheet from a lesson's outline.
//
//   - handout.go: what the worksheet contains, as a list of blocks
//   - text.go: styles and drawn values in the blocks that package markdown finds
//   - html.go, markdown.go: the two output formats
//
// There is no state and there are no goroutines. The package runs nothing of a lesson.
package handout
