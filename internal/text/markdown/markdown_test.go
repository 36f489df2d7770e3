//test:norace

package markdown

import (
	"slices"
	"strings"
	"testing"
	"unicode"
)

var cases = map[string][]Block{
	"":                               nil,
	"one\r\n    two  \n\nthree":      {{Paragraph, "", "one two"}, {}, {Paragraph, "", "three"}},
	"a\n## b\n#c":                    {{Paragraph, "", "a"}, {Heading, "##", "b"}, {Paragraph, "", "#c"}},
	"- a\n  b\n*  c\n12. d\n-e":      {{Bullet, "-", "a b"}, {Bullet, "*", "c"}, {Numbered, "12.", "d -e"}},
	"    a\n\n\t  b\n\nc":            {{Code, "", "a\n\n  b"}, {}, {Paragraph, "", "c"}},
	"a\n```sh\n# b\n\n    c\n```\nd": {{Paragraph, "", "a"}, {Code, "", "# b\n\n    c"}, {Paragraph, "", "d"}},
	"```\nnever closed":              {{Code, "", "never closed"}},
}

func TestBlocks(t *testing.T) {
	for text, want := range cases {
		if got := Blocks(text); !slices.Equal(got, want) {
			t.Errorf("%q:\ngot  %+v\nwant %+v", text, got, want)
		}
	}
}

// FuzzBlocks checks that only fences and white space are lost.
func FuzzBlocks(f *testing.F) {
	for text := range cases {
		f.Add(text)
	}
	visible := func(s string) string { return strings.Join(strings.FieldsFunc(s, unicode.IsSpace), "") }
	f.Fuzz(func(t *testing.T, text string) {
		var got, want string
		for _, b := range Blocks(text) {
			got += b.Mark + " " + b.Text + " "
		}
		for line := range strings.Lines(text) {
			if !isFence(line) {
				want += line
			}
		}
		if visible(got) != visible(want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
