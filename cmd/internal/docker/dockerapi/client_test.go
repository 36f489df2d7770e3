package dockerapi

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
)

func TestEngineHangsUp(t *testing.T) {
	for _, c := range []struct {
		method            string
		hangUps, requests int32
		fails             bool
	}{
		{method: http.MethodGet, hangUps: 1, requests: 2},
		{method: http.MethodGet, hangUps: 9, requests: 2, fails: true},
		{method: http.MethodPost, hangUps: 1, requests: 1, fails: true},
		{method: http.MethodDelete, hangUps: 1, requests: 1, fails: true},
	} {
		t.Run(fmt.Sprint(c.method, c.hangUps), func(t *testing.T) {
			socket := filepath.Join(t.TempDir(), "s")
			l, err := net.Listen("unix", socket)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			var requests atomic.Int32
			go http.Serve(l, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/networks" && requests.Add(1) <= c.hangUps {
					panic(http.ErrAbortHandler)
				}
			}))

			err = Waking(socket).Do(t.Context(), c.method, "/networks", nil, nil)
			if (err != nil) != c.fails || requests.Load() != c.requests {
				t.Fatalf("after %d requests the error is %v", requests.Load(), err)
			}
			// overlayctl prints each error through api.Message.
			if c.fails && !strings.HasPrefix(api.Message(err), "the Docker engine closed the connection") {
				t.Errorf("the message is %q", api.Message(err))
			}
		})
	}
}

func TestAdvice(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	engine := Waking(socket)
	if advice := Advice(engine.Get(t.Context(), "/info", nil), "start it"); advice != "start it" {
		t.Errorf("without an engine the advice is %q", advice)
	}

	l, err := net.Listen("unix", socket) // it never answers
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	engine.client.Timeout = 10 * time.Millisecond
	if advice := Advice(engine.Get(t.Context(), "/info", nil), "start it"); !strings.Contains(advice, "overloaded or hangs") {
		t.Errorf("for an engine that hangs the advice is %q", advice)
	}
}
