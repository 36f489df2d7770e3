package config

import (
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/overlayd/overlayd/internal/text/yamlfile"
)

func utf16LE(s string) string {
	var out []byte
	for _, u := range utf16.Encode([]rune(s)) {
		out = append(out, byte(u), byte(u>>8))
	}
	return string(out)
}

// TestSpellings writes one configuration in different ways.
func TestSpellings(t *testing.T) {
	const plain = one + "    mtu: 1400\n    learning: false\n    allow_nested: true\n"
	want, err := parse("f.yaml", []byte(plain), nil, facts())
	if err != nil {
		t.Fatal(err)
	}
	with := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(plain) }
	for _, text := range []string{
		with("42", "042", "1400", "01400"),
		with("42", "0x2a", "1400", "1_400"),
		with("42", `"042"`, "1400", "1400.0"),
		with("false", "no", "true", "On"),
		with("mtu: 1400", "<<: [{mtu: 1400, vni: 1}, {mtu: 1300}]"),
		"---\n" + plain + "---\n# the end\n",
		"\ufeff" + with("\n", "\r\n"),
		utf16LE("\ufeff" + plain),
	} {
		got, err := parse("f.yaml", []byte(text), nil, facts())
		if err != nil || !reflect.DeepEqual(got.Networks, want.Networks) {
			t.Errorf("%q: %+v, %v", text, got, err)
		}
	}
}

// A merged key counts as configured, and its errors name the line on which it is written.
func TestMergedKeyIsChecked(t *testing.T) {
	wrong(t, one+"    <<:\n      mtu: 0\n", "f.yaml:7: networks[0].mtu: 0 is out of range: choose from 68 to 65485, or omit the key to derive it from the underlay")
	wrong(t, one+"    <<: 3\n", "f.yaml:6: networks[0].<<: a group of keys is wanted here, not a single value: write <<: *anchor")
}

func TestDamagedFile(t *testing.T) {
	wrong(t, one+"# gr\xf6\xdfe\n", "f.yaml:6: this line is not UTF-8 text: save the file as UTF-8")
	wrong(t, utf16LE(one), "f.yaml:1: this line is not UTF-8 text: save the file as UTF-8")
	wrong(t, one+"\x1b[0m\n", "f.yaml:6: this line has the control character U+001B: remove it")
	wrong(t, utf16LE("\ufeff"+one+"```\n"), "f.yaml:6: this line is a Markdown fence: take it out")
}

func TestLongValueIsNotRepeated(t *testing.T) {
	long := strings.Repeat("x ", 50_000) + "x"
	for _, text := range []string{"node: " + long, "queues: " + long, "disable: " + long, "disable: [" + long + "]", "? " + long + "\n: 1", "node: *" + strings.Repeat("x", 100_000)} {
		if _, err := parse("f.yaml", []byte(text), nil, facts()); err == nil || len(err.Error()) > 1000 {
			t.Errorf("%.20s: %.1000v", text, err)
		}
	}
}

func TestAliasLimit(t *testing.T) {
	const n = 400
	limit := fmt.Sprintf("more than %d keys and values", yamlfile.MaxAliased)
	merges := "networks:\n- &m0 {mtu: 1400}\n"
	for i := range 70 {
		merges += fmt.Sprintf("- &m%d {<<: [*m%d, *m%[2]d]}\n", i+1, i)
	}
	for name, c := range map[string]struct{ text, want string }{
		"lists":      {"networks:\n- &n {endpoints: [&e {ips: [&i 10.42.0.2" + strings.Repeat(",*i", n) + "]}" + strings.Repeat(",*e", n) + "]}\n" + strings.Repeat("- *n\n", n), limit},
		"merge keys": {merges, limit},
		"long text":  {"disable: [&a " + strings.Repeat("x", 1<<16) + strings.Repeat(",*a", 2000) + "]", limit},
		"a cycle":    {"networks:\n- &a {<<: *a}", "f.yaml:2: the alias *a is inside its own anchor"},
	} {
		if _, err := parse("f.yaml", []byte(c.text), nil, facts()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

// Networks that share their peers cost one question to the kernel for each peer.
func TestSharedPeers(t *testing.T) {
	const networks, peers = 100, 200
	text := "networks:\n- &first {name: n, vni: 1, device: d, peers: ["
	for i := range peers {
		text += fmt.Sprintf("198.51.100.%d,", i+1)
	}
	text += "]}\n"
	for i := range networks - 1 {
		text += fmt.Sprintf("- {<<: *first, name: n%d, vni: %[1]d, device: d%[1]d}\n", i+2)
	}
	asked, f := 0, facts()
	f.HasAddress = func(netip.Addr) (string, bool) { asked++; return "", false }
	c, err := parse("f.yaml", []byte(text), nil, f)
	if err != nil || len(c.Networks[networks-1].Peers) != peers || asked != peers {
		t.Errorf("%v, after %d questions", err, asked)
	}
}

func TestUnexpandedDataDir(t *testing.T) {
	t.Chdir(t.TempDir())
	wrong(t, "data_dir: ~/ov", `f.yaml:1: data_dir: "~/ov" begins with ~, which only a shell expands: write the absolute path`)
	wrong(t, "data_dir: $HOME/ov", `f.yaml:1: data_dir: "$HOME/ov" begins with $, which only a shell expands: write the absolute path`)
	if err := os.MkdirAll("~/ov", 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := parse("f.yaml", []byte("data_dir: ~/ov"), nil, facts()); err != nil {
		t.Errorf("a node that keeps its state there does not start: %v", err)
	}
}
