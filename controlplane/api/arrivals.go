package api

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

// arrivals tracks connections that have not sent their first request. During shutdown net/http would leave that request
// unanswered, and the caller would not know whether it took effect.
type arrivals struct {
	mu    sync.Mutex
	conns map[net.Conn]struct{}
}

// arrivalKey is the context key for a request's connection.
type arrivalKey struct{}

// watch installs the tracking hooks in srv. Call it before srv starts to serve.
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

// await waits until every connection has sent a request. It gives up after limit, because a client may connect and stay
// silent.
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
