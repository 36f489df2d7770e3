package yamlfile

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

type tagged struct {
	Name  string            `yaml:"name"`
	From  []string          `yaml:"from,single"`
	Group map[string]string `yaml:"group"`
}

// spellings returns a text as different editors save it.
func spellings(t *testing.T, text string) [][]byte {
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return [][]byte{[]byte(text), []byte("\ufeff" + text), []byte(strings.ReplaceAll(text, "\n", "\r\n")), []byte(wide)}
}

func TestTagsAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"from: ! guest":                           `line 1: YAML reads "!" as a tag`,
		"name: a\nfrom: [grüße, ! guest]":         `line 2: YAML reads "!" as a tag`,
		"name: a\nfrom:\n  - a\n  - ! guest":      `line 4: YAML reads "!" as a tag`,
		"from: ! [guest]":                         `line 1: YAML reads "!" as a tag`,
		"from: !\n  - guest":                      `line 1: YAML reads "!" as a tag`,
		"name: a\n! from: guest":                  `line 2: YAML reads "!" as a tag`,
		"from: &a ! guest":                        `line 1: YAML reads "!" as a tag`,
		"from: &a # not\n  ! guest":               `line 1: YAML reads "!" as a tag`,
		"from: !<!> guest":                        `line 1: YAML reads "!" as a tag`,
		"from: [a, !guest ]":                      `line 1: YAML reads "!guest" as a tag`,
		"name: !env NAME":                         `line 1: YAML reads "!env" as a tag`,
		"from: !!not guest":                       `line 1: YAML reads "!!not" as a tag`,
		"group: !include {a: b}":                  `line 1: YAML reads "!include" as a tag`,
		"from: !!null guest":                      "line 1: the tag !!null hides",
		"name: 'a ! b' # ! c\nfrom: a!":           "",
		"name: &a b!\nfrom: [*a, \"! c\"]":        "",
		"name: &a # !\n  b":                       "",
		"!!str name: !!str 1\nfrom: !!seq [a]":    "",
		"name: !!null ~\ngroup: &g\n  !!str a: b": "",
	} {
		for _, data := range spellings(t, text) {
			_, err := Decoder{}.Decode(data, new(tagged))
			if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%q: %v, want %q", data, err, want)
			}
		}
	}
}

func TestTooManyValuesAreRefusedUnparsed(t *testing.T) {
	// The parser would report the missing bracket.
	_, err := Decoder{}.Decode([]byte("from: ["+strings.Repeat("a,", MaxValues)), new(tagged))
	if !strings.Contains(fmt.Sprint(err), "keys and values") {
		t.Error(err)
	}
	if _, err = (Decoder{}).Decode([]byte("#"+strings.Repeat(",", MaxValues)+"\nname: a"), new(tagged)); err != nil {
		t.Errorf("a comment counts: %v", err)
	}
}
