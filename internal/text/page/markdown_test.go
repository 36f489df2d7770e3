package page

import (
	"strings"
	"testing"
)

func TestMarkdown(t *testing.T) {
	const text = "## Title\nOne **two\nthree** `ip a s` \x1b four.\n\n    keep   this\n\n- a list item that is long\n```sh\n# no title\n```\n"
	for colour, want := range map[bool]string{
		false: "Title\nOne two three\n`ip a s` \\x1b four.\n\n    keep   this\n\n- a list item that\n  is long\n    # no title\n",
		true: "^[1mTitle^[0m\nOne ^[1mtwo three^[0m\n^[36mip a s^[39m \\x1b four.\n\n    ^[36mkeep   this^[0m\n\n- a list item that\n  is long\n" +
			"    ^[36m# no title^[0m\n",
	} {
		var out strings.Builder
		(&Page{w: &out, colour: colour}).Markdown(text, 20)
		if got := strings.ReplaceAll(out.String(), "\x1b", "^"); got != want {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
}
