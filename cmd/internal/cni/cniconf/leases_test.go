//test:norace

package cniconf

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestLeases(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "pods"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"10.42.1.2", "10.42.1.14", "10.42.1.21", "10.42.2.2", "fd42::2", "lock", "last_reserved_ip.0"} {
		if err := os.WriteFile(filepath.Join(dir, "pods", name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const narrow = `{"rangeStart":"10.42.1.2","rangeEnd":"10.42.1.14"}`
	for ranges, want := range map[string]string{
		`[[` + narrow + `],[{"rangeStart":"fd42::2","rangeEnd":"fd42::ffff:0:0"}]]`: "10.42.1.2-10.42.1.14 2/13;",
		`[[` + narrow + `,{"rangeStart":"10.42.1.20","rangeEnd":"10.42.1.21"}]]`:    "10.42.1.2-10.42.1.21 3/15;",
		`[[{"rangeStart":"fd42::2","rangeEnd":"fd42::e"}]]`:                         "fd42::2-fd42::e 1/13;",
		`[[],[{"subnet":"10.42.1.0/24"}],[{"rangeStart":"10.42.1.2"}]]`:             "",
		`7`: "",
	} {
		list, got := new(List), ""
		if err := list.parse(fmt.Appendf(nil, `{"name":"pods","plugins":[{"type":"ptp","ipam":{"type":"host-local","dataDir":%q,"ranges":%s}}]}`, dir, ranges)); err != nil {
			t.Fatal(err)
		}
		for _, l := range list.Leases() {
			got += fmt.Sprintf("%v-%v %d/%d;", l.First, l.Last, l.Used, l.Size)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", ranges, got, want)
		}
	}
}
