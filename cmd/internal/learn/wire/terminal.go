package wire

import (
	"strings"

	"github.com/overlayd/overlayd/internal/text/page"
)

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
	return indent + strings.ReplaceAll(page.Wrap(text, columns-len(indent)), "\n", "\n"+indent) + "\n"
}
