package docker

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// oneNetwork is a Cluster that only lists a network.
type oneNetwork struct{ Cluster }

func (oneNetwork) Networks() ([]Network, error) {
	return []Network{{ID: "n1", Name: "blue", Subnets: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/24")}}}, nil
}

// A Publisher asks the engine for the cluster's networks, and reports a refusal until it ends.
func TestPublisher(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "d.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	var accepts atomic.Bool
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/networks/create" && !accepts.Load() {
			http.Error(w, `{"message": "no space left"}`, http.StatusInternalServerError)
		}
	})}}
	server.Start()
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p, changed := NewPublisher(oneNetwork{}, socket, "overlayd", 4789, slog.New(slog.DiscardHandler)), loop.NewSignal()
	go p.Run(ctx, changed)
	for _, refused := range []bool{true, false} {
		accepts.Store(!refused)
		changed.Notify()
		if !loop.Until(ctx, time.Millisecond, func() bool { return strings.Contains(fmt.Sprint(p.Problems()), "rejects it: no space left") == refused }) {
			t.Fatalf("the problems are %q", p.Problems())
		}
	}
}
