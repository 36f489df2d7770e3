//go:build e2e

package interop

import (
	"bytes"
	"os"
	"testing"
)

// TestDaemonOmitsUnusedCode looks for functions that each add megabytes to the daemon. The kernel maps most of the binary
// into the process, so its size counts against the limit of TestMemory. `go build -ldflags=-dumpdep` shows the callers.
func TestDaemonOmitsUnusedCode(t *testing.T) {
	binary, err := os.ReadFile(program(t))
	if err != nil {
		t.Fatal(err)
	}
	has := func(function string) bool { return bytes.Contains(binary, []byte(function+"\x00")) }
	if !has("overlaydv1connect.NewClusterServiceHandler") {
		t.Fatal("cannot find the names of functions in the binary")
	}
	for function, effect := range map[string]string{
		"text/template.(*state).evalField":          "the linker keeps every exported method",
		"overlaydv1connect.NewClusterServiceClient": "it has a client for each call of the local API",
	} {
		if has(function) {
			t.Errorf("the daemon contains %s, so %s", function, effect)
		}
	}
}
