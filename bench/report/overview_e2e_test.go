//go:build e2e

package report

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/bench/browsertest"
)

func TestPage(t *testing.T) {
	var page bytes.Buffer
	path := filepath.Join(t.TempDir(), "bench.html")
	if err := errors.Join(overviewRun(1, 2, 3).HTML(&page, overviewRun(20, 21, 22)), os.WriteFile(path, page.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
	b := browsertest.Open(t, (*exec.Cmd).Start, "file://"+path)
	b.Shows("overlayctl bench --to h2", "Linux 6.1", "Buy more "+hostile, "1 are worse")
	b.Eval(`var all = s => [...document.querySelectorAll(s)], width = (s, i) => all(s)[i].getBBox().width; ""`)
	for expression, want := range map[string]string{
		`(width(".bar", 1) / width(".bar", 0)).toFixed(2)`:                                "0.50",
		`(width(".spread", 1) / width(".bar", 1)).toFixed(2)`:                             "1.00",
		`all("#curves svg").map(s => s.querySelectorAll("polyline").length).join()`:       "4,3",
		`String([...all("polyline")[4].points].every((p, i, a) => !i || p.y < a[i-1].y))`: "true",
		`String(all("img, script, link").length)`:                                         "0",
	} {
		if got := b.Eval(expression); got != want {
			t.Errorf("%s is %q, want %q", expression, got, want)
		}
	}
	b.Looks("bench")
	b.Faultless()
}
