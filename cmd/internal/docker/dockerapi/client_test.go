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
	const absent, hangs, fails = "start it", "overloaded or hangs", "the request failed"
	for _, c := range []struct {
		name    string
		handler http.HandlerFunc // nil: there is no socket
		stopped bool
		want    string
	}{
		{name: "no socket", want: absent},
		{name: "stopped behind its socket", handler: http.NotFound, stopped: true, want: absent},
		{name: "silent", handler: func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, want: hangs},
		{name: "refuses", handler: http.NotFound, want: fails},
		{name: "hangs up", handler: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, want: fails},
	} {
		t.Run(c.name, func(t *testing.T) {
			socket := filepath.Join(t.TempDir(), "s")
			if c.handler != nil {
				l, err := net.Listen("unix", socket)
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				go http.Serve(l, c.handler)
			}
			engine := newClient(socket, func() bool { return c.stopped })
			if c.want == hangs {
				engine.client.Timeout = 10 * time.Millisecond
			}
			if advice := Advice(engine.Get(t.Context(), "/info", nil), absent); !strings.Contains(advice, c.want) {
				t.Errorf("the advice is %q, want %q", advice, c.want)
			}
		})
	}
}
