package metrics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sys/unix"
)

const (
	headerTimeout = 5 * time.Second  // from the start of a request to the end of its header
	readTimeout   = 10 * time.Second // to the end of the request
	writeTimeout  = 30 * time.Second // to the end of the answer
	idleTimeout   = 2 * time.Minute  // between two scrapes on one connection
	maxHeader     = 16 << 10         // bytes of a request's header
	maxScrapes    = 4                // concurrent scrapes; more get a 503
	endTimeout    = 2 * time.Second  // grace period for scrapes at shutdown
)

// Server answers scrapes on one TCP address.
type Server struct {
	ln net.Listener
}

// Listen listens for scrapes on address (host:port). If the address is in use, the error names the owning process where
// possible.
func Listen(address string) (*Server, error) {
	ln, err := net.Listen("tcp", address)
	switch {
	case err == nil:
		return &Server{ln: ln}, nil
	case errors.Is(err, unix.EADDRINUSE):
		owner := ""
		if a, aerr := net.ResolveTCPAddr("tcp", address); aerr == nil {
			owner = link.TCPPortOwner(a.AddrPort())
		}
		owner = cmp.Or(owner, "another process")
		return nil, fmt.Errorf("listen for metrics on %s: %s listens there already: set metrics to another address, or leave it empty",
			address, owner)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return nil, fmt.Errorf("listen for metrics on %s: no interface of this host has that address: "+
			"set metrics to one that `ip address` shows", address)
	}
	var op *net.OpError
	if errors.As(err, &op) {
		err = op.Err // avoid repeating the address
	}
	return nil, fmt.Errorf("listen for metrics on %s: %w", address, err)
}

// Addr returns the listen address, including the port that was chosen for port 0.
func (s *Server) Addr() string { return s.ln.Addr().String() }

// Close closes the listener. Use it only if Serve is never called.
func (s *Server) Close() error { return s.ln.Close() }

// Serve answers scrapes from the registry until ctx ends. A Server serves once.
func (s *Server) Serve(ctx context.Context, reg *prometheus.Registry, log *slog.Logger) error {
	errLog := slog.NewLogLogger(log.Handler(), slog.LevelWarn)
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{
		ErrorLog: errLog, MaxRequestsInFlight: maxScrapes, EnableOpenMetrics: true,
	}))
	srv := &http.Server{
		Handler:           mux,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	failed := make(chan error, 1)
	go func() { failed <- srv.Serve(s.ln) }() // metrics accept
	var err error
	select {
	case err = <-failed:
	case <-ctx.Done():
		end, cancel := context.WithTimeout(context.Background(), endTimeout)
		defer cancel()
		if srv.Shutdown(end) != nil {
			_ = srv.Close()
		}
		err = <-failed
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("serve metrics on %s: %w", s.Addr(), err)
}
