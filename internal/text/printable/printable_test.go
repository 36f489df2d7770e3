//test:norace

package printable

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"
	"unicode/utf8"
)

var samples = map[string]string{
	"eth0":                     "eth0",
	"größe 日本 \ufffd a\\b":     "größe 日本 \ufffd a\\b",
	"a\x1b[2J\nb\r\t\x00\a":    `a\x1b[2J\nb\r\t\x00\x07`,
	"\x7f\u0085\u009b2J":       `\u007f\u0085\u009b2J`,
	"\x9b2J\xc3":               `\x9b2J\xc3`,
	"\u202egpj\u2066\u200f":    `\u202egpj\u2066\u200f`,
	"\u061c\u2028\u2029":       `\u061c\u2028\u2029`,
	`<img>"x\ $(id) 'a' !b *`:  `<img>"x\ $(id) 'a' !b *`,
	"`id`\x1b1 'a' \\ !b ~ é#": "`id`\\x1b1 'a' \\ !b ~ é#",
	"":                         "",
}

func TestLine(t *testing.T) {
	for in, want := range samples {
		if got := Line(in); got != want {
			t.Errorf("Line(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestWriter(t *testing.T) {
	var out bytes.Buffer
	w := Writer(Writer(&out))
	if n, err := w.Write([]byte("a\tb\x1b\r\n")); n != 6 || err != nil {
		t.Errorf("Write = %d, %v", n, err)
	}
	Raw(w).Write([]byte("\x1b"))
	if want := "a\tb\\x1b\\r\n\x1b"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}

// TestShell has bash read the quoted words.
func TestShell(t *testing.T) {
	for in := range samples {
		in = strings.ReplaceAll(in, "\x00", "")
		word := Shell(in)
		out, err := exec.Command("bash", "-c", `set -- `+word+`; printf '%s:%s' $# "$1"`).Output()
		if err != nil || string(out) != "1:"+in || Line(word) != word {
			t.Errorf("bash reads %s as %q, %v; want %q", word, out, err, in)
		}
	}
	if got := Shell("/run/netns/c-1.a"); got != "/run/netns/c-1.a" {
		t.Errorf("needless quotes: %s", got)
	}
}

func FuzzLine(f *testing.F) {
	for in := range samples {
		f.Add(in)
	}
	f.Fuzz(func(t *testing.T, in string) {
		got := Line(in)
		if !utf8.ValidString(got) || strings.ContainsFunc(got, unsafe) || Line(got) != got {
			t.Errorf("Line(%q) = %q", in, got)
		}
		data, _ := json.Marshal(in)
		var before, after string
		json.Unmarshal(data, &before)
		if err := json.Unmarshal([]byte(Text(string(data))), &after); err != nil || after != before {
			t.Errorf("the JSON %s changes its value to %q, %v", data, after, err)
		}
	})
}
