package printable

import (
	"fmt"
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-][A-Za-z0-9_@%+=:,./-]*$`)

// Shell quotes s as one word of a shell command, unless it needs no quotes. If s has characters that Line would escape, the result is
// a $'...' string (POSIX.1-2024, bash, zsh), which stands for the original bytes. So is a word with a backtick, because messages
// enclose commands in backticks.
func Shell(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	if Line(s) == s && !strings.Contains(s, "`") {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var out strings.Builder
	out.WriteString("$'")
	for _, b := range []byte(s) {
		if b < ' ' || b > '~' || strings.IndexByte("'\\`!", b) >= 0 {
			fmt.Fprintf(&out, `\%03o`, b) // a hexadecimal escape has no fixed length
		} else {
			out.WriteByte(b)
		}
	}
	return out.String() + "'"
}
