package api

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

// arrivals are the connections whose first request has not come yet. A server that shuts down gives such a request no answer,
// and the caller would not know what has become of it.
type arrivals struct {
	mu    sync.Mutex
	conns map[net.Conn]struct{}
}

// arrivalKey is the key of a connection in the context of its requests.
type arrivalKey struct{}

// watch has srv, which does not serve yet, tell of its connections.
func (a *arrivals) watch(srv *http.Server) {
	a.conns = map[net.Conn]struct{}{}
	next := srv.Handler
	srv.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, arrivalKey{}, c) }
	srv.ConnState = func(c net.Conn, s http.ConnState) {
		a.mu.Lock()
		defer a.mu.Unlock()
		switch s {
		case http.StateNew:
			a.conns[c] = struct{}{}
		case http.StateClosed, http.StateHijacked:
			delete(a.conns, c)
		}
	}
	srv.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(arrivalKey{}).(net.Conn); ok {
			a.mu.Lock()
			delete(a.conns, c)
			a.mu.Unlock()
		}
		next.ServeHTTP(w, r)
	})
}

// await waits until all have come, or for the limit: some connect and say nothing.
func (a *arrivals) await(limit time.Duration) {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		a.mu.Lock()
		n := len(a.conns)
		a.mu.Unlock()
		if n == 0 {
			return
		}
	}
}
