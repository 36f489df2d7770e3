//test:norace

package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestCheck(t *testing.T) {
	for _, tc := range []struct {
		name      string
		statement string
		want      string // in the only finding; "" = no finding
	}{
		{"live function", "lib.New()", ""},
		{"deprecated function", "lib.Old()", "lib.Old"},
		{"deprecated method", "lib.New().Legacy()", "Legacy"},
		{"through an interface", "var _ interface{ Legacy() } = lib.New()", "missing method Legacy"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			module := fstest.MapFS{
				"go.mod":                {Data: []byte("module example.com/m\n")},
				"main.go":               {Data: []byte(`package main; import "example.com/m/lib"; func main() { ` + tc.statement + ` }`)},
				"lib/lib.go":            {Data: []byte(`package lib; import "math"; type T int; func New() T { return math.MaxInt8 }`)},
				"lib/deprecated_old.go": {Data: []byte(`package lib; func Old() { New() }; func (T) Legacy() {}`)},
			}
			if err := os.CopyFS(dir, module); err != nil {
				t.Fatal(err)
			}
			findings, err := check(dir, ".")
			if err != nil {
				t.Fatal(err)
			}
			if tc.want == "" {
				if len(findings) > 0 {
					t.Errorf("findings %q, want none", findings)
				}
				return
			}
			if len(findings) != 1 || !strings.Contains(findings[0], tc.want) {
				t.Errorf("findings %q, want one with %q", findings, tc.want)
			}
		})
	}
}
