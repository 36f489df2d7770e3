//go:build e2e

package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"testing"
	"time"
)

func TestVisitWaitsForTheWholePage(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		fmt.Fprint(w, "<!doctype html><p>top</p>")
		if err := http.NewResponseController(w).Flush(); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second) // the fault: a page that arrives in two parts
		fmt.Fprintf(w, "<p>end of %s</p>", r.URL.Path)
	}))
	t.Cleanup(server.Close)
	const lastParagraph = `document.querySelector("p:last-of-type")?.textContent`

	b := Open(t, (*exec.Cmd).Start, server.URL+"/first")
	if got := b.Eval(lastParagraph); got != "end of /first" {
		t.Errorf("after Open, the page ends with %q", got)
	}
	b.Visit(server.URL + "/second")
	if got := b.Eval(lastParagraph); got != "end of /second" {
		t.Errorf("after Visit, the page ends with %q", got)
	}
}
