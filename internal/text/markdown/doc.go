// Package markdown splits the Markdown of lessons into blocks, so that the terminal and the handout read a text alike.
//
// It knows paragraphs, headings, flat lists, and code that is fenced or indented. HTML, tables, images and links stay text.
//
// There is no state and there are no goroutines. The package imports nothing of this module.
package markdown
