package testbed

import (
	"bytes"
	"errors"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// spellings are pairs of texts that mean the same in the scenario good.
var spellings = [][2]string{
	{"vni: 42", "vni: 042"},
	{"vni: 42", "vni: '42'"},
	{"vni: 42", "vni: 0x2a"},
	{"vni: 42", "vni: 0o52"},
	{"vni: 42", "vni: 42.0"},
	{"vni: 42", "vni: 42\n    mtu:\n    encrypted: no\n    endpoints: ~"},
	{"mtu: 1400", "mtu: 1_400"},
	{"mtu: 1400", "mtu: 1.4e3"},
	{"mtu: 1400", "mtu: 1400\n    floating: ''\n  -"},
	{"mtu: 1400", "<<: [{mtu: 1400, name: c}, {mtu: 1300}]"},
	{"{tunnel: off}", "{tunnel: }"},
	{"{tunnel: off}", "{<<: {tunnel: yes}, tunnel: N}"},
	{"{a: overlayd, b: kernel}", "{<<: &m {a: overlayd}, b: kernel}"},
	{"name: t", "name: !!binary dA=="},
	{"b: kernel}", "b: kernel}\n---"},
}

func TestSpellings(t *testing.T) {
	want, err := Parse([]byte(good))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range spellings {
		if got, err := Parse([]byte(strings.Replace(good, s[0], s[1], 1))); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v, %v", s[1], got, err)
		}
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for _, c := range [][3]string{
		{"192.0.2.1/24", "192.0.2.1", `line 6: hosts[0].underlay[0]: "192.0.2.1" has no prefix length`},
		{"loss:", "los:", "line 7: hosts[0].los: unknown key: did you mean loss?"},
		{"0.5%", "0.5", `line 7: hosts[0].loss: loss "0.5" is not a percentage`},
		{"mtu: 1400", "floating: 192.0.2.9/24", `line 11: hosts[1].floating: "192.0.2.9/24" has a prefix length`},
		{"vni: 42", "vni: -1", "line 14: networks[0].vni: -1 is negative"},
		{"vni: 42", "vni: 4294967338", "line 14: networks[0].vni: 4294967338 is out of range"},
		{"    mtu: 1400", "\tmtu: 1400", "indent with spaces"},
		{"mtu: 1400", "mtu:\u00a01400", "line 11: this line has a no-break space"},
		{"mtu: 1400", "mtu: 14", "line 11: hosts[1] (b): mtu: 14 is not between"},
		{"b: kernel", "b: ovs", "line 16: networks[0] (blue): members: b:"},
		{"about: A test.", "topology: ring", `line 3: topology "ring"`},
		{"name: b", `name: "\e[2J"`, `line 9: hosts[1] (\x1b[2J): name:`},
	} {
		if _, err := Parse([]byte(strings.Replace(good, c[0], c[1], 1))); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%q: %v, want %q", c[1], err, c[2])
		}
	}
}

func TestEndlessFile(t *testing.T) {
	if _, err := Load("/dev/zero"); err == nil || !strings.Contains(err.Error(), "larger than 32 MiB") {
		t.Error(err)
	}
}

// parseByLibrary is Parse with the decoder of yaml.v3.
func parseByLibrary(text []byte) (sc Scenario, ok bool) {
	defer func() { ok = recover() == nil && ok }() // it panics on some keys that are lists
	d := yaml.NewDecoder(bytes.NewReader(text))
	d.KnownFields(true)
	if d.Decode(&sc) != nil || !errors.Is(d.Decode(new(yaml.Node)), io.EOF) {
		return sc, false
	}
	return sc, sc.complete() == nil
}

var octal = regexp.MustCompile(`^[+-]?0[0-9_]`)

// misread reports whether there is something that yaml.v3 silently gets wrong: it reads leading zeros as octal, and skips null keys.
func misread(n *yaml.Node) bool {
	for i := 0; n.Kind == yaml.MappingNode && i < len(n.Content); i += 2 {
		if n.Content[i].ShortTag() == "!!null" {
			return true
		}
	}
	return n.Tag == "!!int" && octal.MatchString(n.Value) || slices.ContainsFunc(n.Content, misread)
}

// FuzzParse checks that an error is one short and printable line, and that a scenario means what it means to yaml.v3.
func FuzzParse(f *testing.F) {
	f.Add(clustered)
	f.Add(strings.NewReplacer("- name: a\n", "- &a\n    &key name: a\n", "- name: b\n", "- <<: *a\n    *key : b\n").Replace(good))
	for _, s := range spellings {
		f.Add(strings.Replace(good, s[0], s[1], 1))
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Parse([]byte(text))
		if err != nil {
			if message := err.Error(); message != printable.Line(message) || len(message) > 5000 {
				t.Fatalf("%q is not one short line", err)
			}
			if strings.Contains(err.Error(), "not a whole number") { // yaml.v3 truncates it
				return
			}
		}
		var doc yaml.Node
		if want, ok := parseByLibrary([]byte(text)); ok && yaml.Unmarshal([]byte(text), &doc) == nil && !misread(&doc) && !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v\nwant %+v", got, err, want)
		}
	})
}
