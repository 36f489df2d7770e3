package engines

import (
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

// The end-to-end tests have real engines. These tests have what is hard to make one do.

func TestAbsentDockerIsNoError(t *testing.T) {
	all, err := Host{Docker: filepath.Join(t.TempDir(), "none")}.Read(t.Context())
	if err != nil || len(all) > 0 {
		t.Errorf("got %v and %v", all, err)
	}
}

func TestStuckContainerKeepsItsName(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer := "[]"
		switch {
		case r.URL.Path == "/containers/stuck/json":
			<-r.Context().Done()
		case r.URL.Path == "/containers/well/json":
			answer = `{"Name": "/web", "RestartCount": 3, "State": {"Status": "running"}}`
		case r.URL.Path == "/containers/json" && r.URL.RawQuery == "":
			answer = `[{"Id": "stuck", "Names": ["/web/link", "/db"], "State": "running"}, {"Id": "well", "Names": ["/web"], "State": "running"}]`
		}
		_, _ = w.Write([]byte(answer))
	})}
	go server.Serve(listener)
	defer server.Close()

	all, err := Host{Docker: socket}.Read(t.Context())
	if err == nil || !strings.Contains(err.Error(), "incomplete") {
		t.Errorf("the error is %v", err)
	}
	if db := all.Named("db"); db == nil || db.Inspected || len(all) != 2 {
		t.Errorf("got %+v of %d containers", db, len(all))
	}
}
