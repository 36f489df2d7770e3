package handout

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/markdown"
	"github.com/overlayd/overlayd/internal/text/printable"
)

type kind int

const (
	paragraph kind = iota
	heading2
	heading3
	item      // of a list
	numbered  // an item whose text begins with its number
	code      // lines as they are
	choice    // a box to tick
	field     // a label and a line to write on
	longField // a label and several lines
)

type block struct {
	kind  kind
	spans []span
}

// span is text in one style. It has no control characters but newlines and tabs.
type span struct {
	text                    string
	code, bold, link, value bool
}

var (
	markup = lazyregexp.MustCompile(markdown.Inline + `|https?://[-\w.~:/?#@!$&+,;=%]*[\w/=]`)
	value  = lazyregexp.MustCompile(lesson.ValueStart + "[^" + lesson.ValueStart + lesson.ValueEnd + "]*" + lesson.ValueEnd)
)

// parser reads the lessons' Markdown. It knows no HTML, images or hidden link targets, so these stay text.
type parser struct {
	formulas bool // show how a value is calculated; otherwise it is a blank
}

// blocks reads a text. Its headings get at least this level.
func (p parser) blocks(text string, level int) (blocks []block) {
	for _, b := range markdown.Blocks(text) {
		switch b.Kind {
		case markdown.Paragraph:
			blocks = append(blocks, p.line(paragraph, b.Text))
		case markdown.Heading:
			k := heading2
			if max(level, len(b.Mark)) > 2 {
				k = heading3
			}
			blocks = append(blocks, p.line(k, b.Text))
		case markdown.Bullet:
			blocks = append(blocks, p.line(item, b.Text))
		case markdown.Numbered:
			blocks = append(blocks, p.line(numbered, b.Mark+" "+b.Text))
		case markdown.Code:
			if text := strings.Trim(b.Text, "\n"); text != "" {
				blocks = append(blocks, block{code, p.literal(text)})
			}
		}
	}
	return blocks
}

func (p parser) line(k kind, text string) block { return block{k, p.inline(text)} }

// inline reads `code`, **bold** and web addresses.
func (p parser) inline(text string) []span {
	text = strings.ReplaceAll(text, "\n", " ")
	var spans []span
	done, bold := 0, false
	for _, at := range markup.FindAllStringIndex(text, -1) {
		spans = append(spans, p.styled(text[done:at[0]], span{bold: bold})...)
		switch mark := text[at[0]:at[1]]; mark[0] {
		case '*':
			bold = !bold
		case '`':
			spans = append(spans, p.styled(strings.Trim(mark, "`"), span{bold: bold, code: true})...)
		default:
			spans = append(spans, span{text: mark, bold: bold, link: true})
		}
		done = at[1]
	}
	return append(spans, p.styled(text[done:], span{bold: bold})...)
}

// literal reads a text that has no markup.
func (p parser) literal(text string) []span { return p.styled(text, span{}) }

// styled gives each drawn value a span of its own.
func (p parser) styled(text string, style span) []span {
	var spans []span
	add := func(text string, value bool) {
		style.text, style.value = printable.Text(text), value
		if text != "" {
			spans = append(spans, style)
		}
	}
	done := 0
	for _, at := range value.FindAllStringIndex(text, -1) {
		add(text[done:at[0]], false)
		name := strings.Trim(text[at[0]:at[1]], lesson.ValueStart+lesson.ValueEnd)
		if !p.formulas && strings.ContainsAny(name, "+-*/%") {
			name = "___"
		}
		add("‹"+name+"›", true)
		done = at[1]
	}
	add(text[done:], false)
	return spans
}

// plain returns spans without their styles.
func plain(spans []span) string {
	var text strings.Builder
	for _, s := range spans {
		text.WriteString(s.text)
	}
	return text.String()
}

// runs calls f for each run of neighbours with the same key.
func runs[T any, K comparable](all []T, key func(T) K, f func([]T)) {
	for len(all) > 0 {
		n := 1
		for n < len(all) && key(all[n]) == key(all[0]) {
			n++
		}
		f(all[:n])
		all = all[n:]
	}
}
