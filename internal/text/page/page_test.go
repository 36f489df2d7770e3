//test:norace

package page

import (
	"bytes"
	"errors"
	"testing"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// The page escapes the text of a scenario, and not its own styles.
func TestPageEscapes(t *testing.T) {
	var out bytes.Buffer
	p := &Page{w: printable.Writer(&out), colour: true}
	p.Printf("%s %-*s|%v\n", p.Style(Bold, "\x1b[2J"), 3, "a\u202e", errors.New("\u009b"))
	if want := "\x1b[1m" + `\x1b[2J` + "\x1b[0m" + ` a\u202e |\u009b` + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}
