package wire

import "strings"

// columns is the width of all text.
const columns = 80

// Colours of a terminal (ECMA-48, SGR). They never say more than the text does.
const (
	red     = "1;31"
	green   = "32"
	magenta = "35"
	cyan    = "36"
)

func paint(on bool, sgr, s string) string {
	if !on || s == "" {
		return s
	}
	return "\x1b[" + sgr + "m" + s + "\x1b[0m"
}

// wrap breaks ASCII text into indented lines, each with its newline.
func wrap(text, indent string) string {
	var b strings.Builder
	line := indent
	for word := range strings.FieldsSeq(text) {
		if line != indent {
			if len(line)+1+len(word) > columns {
				b.WriteString(line + "\n")
				line = indent
			} else {
				line += " "
			}
		}
		line += word
	}
	return b.String() + line + "\n"
}
