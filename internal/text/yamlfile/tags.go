package yamlfile

import (
	"bytes"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// standardTags are the tags that say only what kind of value follows. Any other tag has a meaning that this package would ignore.
var standardTags = []string{"!!str", "!!int", "!!float", "!!bool", "!!null", "!!binary", "!!timestamp", "!!seq", "!!map", "!!merge"}

// position is where a node begins, counted as the parser does: in characters, from 1.
type position struct{ line, column int }

// checkTags refuses the tags that people write as a negation or as a reference, such as `! guest` and `!env PORT`.
func checkTags(root *yaml.Node, data []byte) *Error {
	if bytes.IndexByte(data, '!') < 0 {
		return nil
	}
	return checkTag(root, tagPositions(string(asUTF8(data))))
}

func checkTag(n *yaml.Node, tagged map[position]bool) *Error {
	// The parser drops a lone "!", so only the text shows it. A block mapping begins where its first key does.
	explicit := n.Style&yaml.TaggedStyle != 0
	loneMark := !explicit && tagged[position{n.Line, n.Column}] && !beginsWithChild(n)
	switch {
	case loneMark:
		return tagError(n.Line, "!")
	case explicit && !slices.Contains(standardTags, n.Tag):
		return tagError(n.Line, n.Tag)
	case explicit && n.Tag == "!!null" && n.Decode(new(any)) != nil:
		return errorf(n.Line, "the tag !!null hides the value %.80q: remove one of the two", n.Value)
	}
	for _, child := range n.Content {
		if err := checkTag(child, tagged); err != nil {
			return err
		}
	}
	return nil
}

func beginsWithChild(n *yaml.Node) bool {
	return len(n.Content) > 0 && n.Content[0].Line == n.Line && n.Content[0].Column == n.Column
}

func tagError(line int, tag string) *Error {
	return errorf(line, "YAML reads %.80q as a tag, which has no effect here and negates nothing: "+
		"write the values that you want without it, or put the text in quotes", tag)
}

// tagPositions returns the positions at which a node with a tag may begin: each "!", and each anchor that a "!" follows.
func tagPositions(text string) map[position]bool {
	positions := map[position]bool{}
	at := position{line: 1, column: 1}
	var anchor position // the last one, until something else follows
	inName, inComment := false, false
	text = strings.ReplaceAll(text, "\r\n", "\n")
	for i, r := range text {
		lineEnd := strings.ContainsRune("\n\r\u0085\u2028\u2029", r)
		switch {
		case lineEnd:
			inName, inComment = false, false
		case r == ' ' || r == '\t':
			inName = false
		case inComment && r == '!': // the text may be in quotes, and no comment
			positions[at] = true
		case inComment:
		case r == '!':
			positions[at] = true
			if !strings.HasPrefix(text[i:], "!!") { // that one may belong to the first key below the anchor
				positions[anchor] = true
			}
			anchor, inName = position{}, false
		case r == '&':
			anchor, inName = at, true
		case inName && !strings.ContainsRune(",:]}", r):
		case r == '#' && anchor != position{}:
			inComment = true
		default:
			anchor, inName = position{}, false
		}
		at.column++
		if lineEnd {
			at = position{line: at.line + 1, column: 1}
		}
	}
	return positions
}
