//go:build e2e

package compare

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestOverview runs the command of make bench briefly, and shows its results again.
func TestOverview(t *testing.T) {
	root(t)
	data, page := filepath.Join(t.TempDir(), "bench.json"), filepath.Join(t.TempDir(), "bench.html")
	out, progress, err := bench(t, "--overview", "--json", data, "--html", page, "--rounds", "2", "--duration", "200ms", "--warmup", "50ms", "--overlayd", binary, "--overlayctl", tool)
	if err != nil {
		t.Fatalf("%v\n%s%s", err, progress, out)
	}
	summary := out[strings.LastIndex(out, "\n\n")+2:]
	if strings.Count(summary, "\n") != 10 || strings.Contains(summary, " - ") || regexp.MustCompile(`.{101}`).MatchString(out) {
		t.Errorf("want a complete summary of ten lines, and 100 columns:\n%s", out)
	}
	if again, _, err := bench(t, "show", data); err != nil || again != out {
		t.Errorf("show: %v\n%s", err, again)
	}
	if out, _, err := bench(t, "show", data, data); err != nil || !strings.Contains(out, "0 are better and 0 are worse") {
		t.Errorf("comparison: %v\n%s", err, out)
	}
	if _, _, err := bench(t, "show", data, "--html", data); err == nil {
		t.Error("the page replaced the results")
	}
	_, _, err = bench(t, "show", data, "--html", page+"2")
	first, _ := os.ReadFile(page)
	if second, _ := os.ReadFile(page + "2"); err != nil || !bytes.Equal(first, second) || !bytes.Contains(first, []byte("--overview --rounds 2")) {
		t.Errorf("%v; the pages differ, or lack the command:\n%s", err, first)
	}
}
