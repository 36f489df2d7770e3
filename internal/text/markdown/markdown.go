package markdown

import (
	"regexp"
	"strings"
)

// Kind is the kind of a Block.
type Kind int

const (
	Blank Kind = iota // one empty line
	Paragraph
	Heading
	Bullet   // an item of a list
	Numbered // an item of a numbered list
	Code
)

// Block is a part of a text.
type Block struct {
	Kind Kind
	Mark string // of a heading or an item, such as ##, - or 2.
	Text string // one line, except for Code; without the mark, the fences or the indentation
}

// Inline is a regular expression for the markup in a Block's text: a code span, or the ** around bold text.
const Inline = "`[^`]+`|\\*\\*"

var marked = regexp.MustCompile(`^(#+|[-*]|\d+\.) +(.*)`)

// Blocks splits a text.
func Blocks(text string) (blocks []Block) {
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimRight(line, " \t\r\n"))
	}
	for len(lines) > 0 {
		b, n := first(lines)
		blocks, lines = append(blocks, b), lines[n:]
	}
	return blocks
}

// first returns the first block, and how many lines it takes.
func first(lines []string) (b Block, n int) {
	switch {
	case lines[0] == "":
		return Block{Kind: Blank}, 1
	case isFence(lines[0]):
		for n = 1; n < len(lines) && !isFence(lines[n]); {
			n++
		}
		return Block{Kind: Code, Text: strings.Join(lines[1:n], "\n")}, min(n+1, len(lines))
	case unindent(lines[0]) != lines[0]:
		var code []string
		for i := 0; i < len(lines) && (lines[i] == "" || unindent(lines[i]) != lines[i]); i++ {
			code = append(code, unindent(lines[i]))
			if lines[i] != "" {
				n = i + 1
			}
		}
		return Block{Kind: Code, Text: strings.Join(code[:n], "\n")}, n
	}
	b = Block{Kind: Paragraph, Text: strings.TrimSpace(lines[0])}
	if m := marked.FindStringSubmatch(lines[0]); m != nil {
		b.Mark, b.Text = m[1], m[2]
		switch b.Mark[0] {
		case '#':
			b.Kind = Heading
			return b, 1
		case '-', '*':
			b.Kind = Bullet
		default:
			b.Kind = Numbered
		}
	}
	text := []string{b.Text}
	for n = 1; n < len(lines) && lines[n] != "" && !isFence(lines[n]) && !marked.MatchString(lines[n]); n++ {
		text = append(text, strings.TrimSpace(lines[n]))
	}
	b.Text = strings.Join(text, " ")
	return b, n
}

func isFence(line string) bool { return strings.HasPrefix(line, "```") }

// unindent removes a tab or four spaces from the start of a line.
func unindent(line string) string {
	if rest, ok := strings.CutPrefix(line, "\t"); ok {
		return rest
	}
	return strings.TrimPrefix(line, "    ")
}
