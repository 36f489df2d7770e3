package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/net/netutil"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// Server answers the API for one node.
type Server struct {
	node       Node
	cluster    Cluster
	bench      overlaydv1connect.BenchServiceHandler
	swarm      overlaydv1connect.SwarmServiceHandler
	docker     overlaydv1connect.DockerServiceHandler
	policy     overlaydv1connect.PolicyServiceHandler
	confirm    overlaydv1connect.ConfirmServiceHandler
	log        *slog.Logger
	stop       chan struct{} // closed when Serve stops, to end the streams
	clusterErr error         // why this member runs without its cluster
}

// NewServer returns a server for the node, and for the cluster unless that is nil. A nil log is slog.Default().
func NewServer(node Node, cluster Cluster, log *slog.Logger) (*Server, error) {
	if node == nil {
		return nil, errors.New("make the API server: no node to serve")
	}

	return &Server{node: node, cluster: cluster, log: cmp.Or(log, slog.Default()), stop: make(chan struct{})}, nil
}

// WithoutCluster makes a server without a Cluster refuse all cluster requests with the given reason. Call it before
// Serve.
func (s *Server) WithoutCluster(why error) { s.clusterErr = why }

// WithBench adds overlayd.v1.BenchService to a server with a Cluster. Call it before Serve.
func (s *Server) WithBench(h overlaydv1connect.BenchServiceHandler) { s.bench = h }

// WithSwarm adds overlayd.v1.SwarmService to a server with a Cluster. Call it before Serve.
func (s *Server) WithSwarm(h overlaydv1connect.SwarmServiceHandler) { s.swarm = h }

// WithDocker adds overlayd.v1.DockerService to a server with a Cluster. Call it before Serve.
func (s *Server) WithDocker(h overlaydv1connect.DockerServiceHandler) { s.docker = h }

// WithPolicy adds overlayd.v1.PolicyService to a server with a Cluster. Call it before Serve.
func (s *Server) WithPolicy(h overlaydv1connect.PolicyServiceHandler) { s.policy = h }

// WithConfirm adds overlayd.v1.ConfirmService to a server with a Cluster. Call it before Serve.
func (s *Server) WithConfirm(h overlaydv1connect.ConfirmServiceHandler) { s.confirm = h }

// refusing answers every call with one error.
type refusing struct{ err error }

func (r refusing) WrapUnary(connect.UnaryFunc) connect.UnaryFunc {
	return func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) { return nil, r.err }
}

func (r refusing) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (r refusing) WrapStreamingHandler(connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(context.Context, connect.StreamingHandlerConn) error { return r.err }
}

// handler serves every service of the API.
func (s *Server) handler() http.Handler {
	common := []connect.HandlerOption{
		connect.WithReadMaxBytes(maxRequest),
		connect.WithCompression("gzip", nil, nil), // no benefit on a unix socket
		connect.WithRecover(recovered(s.log)),
		connect.WithInterceptors(connect.UnaryInterceptorFunc(encodable)),
		clusterversion.PassReports(),
	}
	// Services that change state reject unknown JSON fields.
	strict := slices.Concat(common, jsonCodecs(true))
	lenient := slices.Concat(common, jsonCodecs(false))

	mux := http.NewServeMux()
	s.handleNode(mux, lenient, strict)
	if s.cluster != nil {
		s.handleCluster(mux, strict)
	} else {
		s.refuseCluster(mux, strict)
	}
	return newLimiter(mux)
}

// handleNode registers the node's service, and the optional services that the node implements.
func (s *Server) handleNode(mux *http.ServeMux, lenient, strict []connect.HandlerOption) {
	mux.Handle(overlaydv1connect.NewNodeServiceHandler(nodeService{node: s.node, stop: s.stop}, lenient...))
	if d, ok := s.node.(Doctor); ok {
		mux.Handle(overlaydv1connect.NewDoctorServiceHandler(doctorService{d}, lenient...))
	}
	if e, ok := s.node.(Explainer); ok {
		mux.Handle(overlaydv1connect.NewExplainServiceHandler(explainService{e}, strict...))
	}
	if l, ok := s.node.(Live); ok {
		mux.Handle(overlaydv1connect.NewLiveServiceHandler(liveService{l}, lenient...))
	}
	if h, ok := s.node.(overlaydv1connect.EventServiceHandler); ok {
		mux.Handle(overlaydv1connect.NewEventServiceHandler(h, lenient...))
	}
	if c, ok := s.node.(Capturer); ok {
		mux.Handle(overlaydv1connect.NewCaptureServiceHandler(captureService{c, s.stop}, strict...))
	}
}

// handleCluster registers the cluster's service, and the optional services that the cluster implements or that were added to the server.
func (s *Server) handleCluster(mux *http.ServeMux, strict []connect.HandlerOption) {
	service := clusterService{cluster: s.cluster, log: s.log}
	mux.Handle(overlaydv1connect.NewClusterServiceHandler(service, strict...))
	if u, ok := s.cluster.(Upgrader); ok {
		mux.Handle(overlaydv1connect.NewUpgradeServiceHandler(upgradeService{service, u}, strict...))
	}
	if p, ok := s.cluster.(restorePreviewer); ok {
		mux.Handle(overlaydv1connect.NewBackupServiceHandler(backupService{service, p}, strict...))
	}
	if c, ok := s.cluster.(overlaydv1connect.CatalogServiceHandler); ok {
		mux.Handle(overlaydv1connect.NewCatalogServiceHandler(c, strict...))
	}
	if h, ok := s.cluster.(overlaydv1connect.HintServiceHandler); ok {
		mux.Handle(overlaydv1connect.NewHintServiceHandler(h, strict...))
	}
	if l, ok := s.cluster.(overlaydv1connect.LocateServiceHandler); ok {
		mux.Handle(overlaydv1connect.NewLocateServiceHandler(l, strict...))
	}
	if h, ok := s.cluster.(overlaydv1connect.SettingsServiceHandler); ok {
		mux.Handle(overlaydv1connect.NewSettingsServiceHandler(h, strict...))
	}
	if s.bench != nil {
		mux.Handle(overlaydv1connect.NewBenchServiceHandler(s.bench, strict...))
	}
	if s.swarm != nil {
		mux.Handle(overlaydv1connect.NewSwarmServiceHandler(s.swarm, strict...))
	}
	if s.docker != nil {
		mux.Handle(overlaydv1connect.NewDockerServiceHandler(s.docker, strict...))
	}
	if s.policy != nil {
		mux.Handle(overlaydv1connect.NewPolicyServiceHandler(s.policy, strict...))
	}
	if s.confirm != nil {
		mux.Handle(overlaydv1connect.NewConfirmServiceHandler(s.confirm, strict...))
	}
	if a, ok := s.cluster.(Authorities); ok {
		mux.Handle(overlaydv1connect.NewAuthorityServiceHandler(authorityService{service, a}, strict...))
	}
}

// refuseCluster registers services that answer every call with the reason why this host has no cluster.
func (s *Server) refuseCluster(mux *http.ServeMux, strict []connect.HandlerOption) {
	var err error = connect.NewError(connect.CodeUnimplemented, errors.New("overlayd has no data directory, which a cluster needs: "+
		"add `data_dir: /var/lib/overlayd` to its configuration file, or pass --data-dir, and restart it"))
	if s.clusterErr != nil {
		err = Errorf(Refused, "", "this host takes no part in its cluster: %w; then restart overlayd", s.clusterErr)
	}
	strict = append(strict, connect.WithInterceptors(refusing{err}))
	mux.Handle(overlaydv1connect.NewClusterServiceHandler(overlaydv1connect.UnimplementedClusterServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewCatalogServiceHandler(overlaydv1connect.UnimplementedCatalogServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewLocateServiceHandler(overlaydv1connect.UnimplementedLocateServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewSettingsServiceHandler(overlaydv1connect.UnimplementedSettingsServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewBenchServiceHandler(overlaydv1connect.UnimplementedBenchServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewPolicyServiceHandler(overlaydv1connect.UnimplementedPolicyServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewConfirmServiceHandler(overlaydv1connect.UnimplementedConfirmServiceHandler{}, strict...))
	mux.Handle(overlaydv1connect.NewBackupServiceHandler(overlaydv1connect.UnimplementedBackupServiceHandler{}, strict...))
}

// httpServer returns the HTTP server for Serve.
func (s *Server) httpServer() *http.Server {
	srv := &http.Server{
		Handler:           s.handler(),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		Protocols:         new(http.Protocols),
	}
	srv.Protocols.SetHTTP1(true)
	srv.Protocols.SetUnencryptedHTTP2(true) // gRPC needs HTTP/2
	return srv
}

// Serve serves the API until ctx ends, and closes the socket. Streams then end immediately. Requests in flight get two
// seconds to finish, after which they are cancelled and return an error. Call Serve only once.
func (s *Server) Serve(ctx context.Context, sock *Socket) error {
	defer sock.Close()
	srv := s.httpServer()
	requests, giveUp := context.WithCancelCause(context.Background())
	defer giveUp(nil)
	srv.BaseContext = func(net.Listener) context.Context { return requests }
	var coming arrivals
	coming.watch(srv)
	ln := netutil.LimitListener(sock.ln, maxConnections)
	failed := make(chan error, 1)
	go func() { failed <- srv.Serve(ln) }() // api accept

	var err error
	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	close(s.stop)
	if err == nil {
		if derr := sock.drain(); derr != nil {
			s.log.Debug("some clients of the API may get no answer", "error", derr)
		}
		_ = ln.Close()
		err = <-failed // every accepted connection is known now
		coming.await(sock.drainLimit)
	}
	_ = sock.Close()
	if !finish(srv, endTimeout) {
		giveUp(errEnding)
		if !finish(srv, tellTimeout) {
			_ = srv.Close()
		}
	}
	if errors.Is(err, http.ErrServerClosed) || ctx.Err() != nil && errors.Is(err, net.ErrClosed) {
		return nil
	}
	return fmt.Errorf("serve the API on %s: %w", sock.path, err)
}

// finish stops accepting requests, and reports whether the requests in flight finished in time.
func finish(srv *http.Server, limit time.Duration) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); {
		// Shutdown polls with exponential backoff. Restarting it keeps the interval short.
		soon, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
		err := srv.Shutdown(soon)
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}
