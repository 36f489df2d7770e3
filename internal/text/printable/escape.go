package printable

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Line escapes text that has to stay on one line.
func Line(s string) string { return escape(s, "") }

// Text is like Line, but keeps newlines and tabs.
func Text(s string) string { return escape(s, "\n\t") }

func unsafe(r rune) bool {
	return unicode.IsControl(r) || r > unicode.MaxLatin1 && unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

func escape(s, keep string) string {
	var out strings.Builder
	done := 0
	for i, r := range s {
		size, text := utf8.RuneLen(r), ""
		switch {
		case r == utf8.RuneError && !strings.HasPrefix(s[i:], string(utf8.RuneError)):
			size, text = 1, fmt.Sprintf(`\x%02x`, s[i])
		case !unsafe(r) || strings.ContainsRune(keep, r):
			continue
		case r == '\n':
			text = `\n`
		case r == '\r':
			text = `\r`
		case r == '\t':
			text = `\t`
		case r < ' ': // JSON never has these unescaped
			text = fmt.Sprintf(`\x%02x`, r)
		default:
			text = fmt.Sprintf(`\u%04x`, r)
		}
		out.WriteString(s[done:i])
		out.WriteString(text)
		done = i + size
	}
	if done == 0 {
		return s
	}
	return out.String() + s[done:]
}

// Writer returns a writer that passes everything through Text. It does not buffer: a character that is split between two writes
// appears as escaped bytes.
func Writer(w io.Writer) io.Writer { return writer{Raw(w)} }

// Raw returns the writer behind a Writer, or else w. It is for binary output, and for escaped text with the program's own colours.
func Raw(w io.Writer) io.Writer {
	if escaping, ok := w.(writer); ok {
		return escaping.to
	}
	return w
}

type writer struct{ to io.Writer }

func (w writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.to, Text(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Quote repeats a value in an error: in ASCII, quoted, and only the start of a long one.
func Quote(s string) string {
	const limit = 40 // bytes
	if len(s) > limit {
		return fmt.Sprintf("%+q... (%d bytes)", s[:limit], len(s))
	}
	return fmt.Sprintf("%+q", s)
}

// Shorten cuts the middle out of a message that repeats a very long input. The start names the input, and the end has the fix.
func Shorten(message string) string {
	const limit, head, tail = 500, 80, 200 // bytes
	if len(message) <= limit {
		return message
	}
	return strings.ToValidUTF8(message[:head], "") + "..." + strings.ToValidUTF8(message[len(message)-tail:], "")
}
