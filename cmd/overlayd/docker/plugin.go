package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const (
	// maxRequest bounds the body of a request, in bytes. The engine sends a few kilobytes at most.
	maxRequest = 1 << 20
	// callTime bounds what a request waits for the cluster. The engine itself waits for ever.
	callTime = 20 * time.Second
	// endTime is how long requests under way may go on once Serve is to end.
	endTime = 2 * time.Second
	// addressSpace is what the addresses of this driver are called in the engine. One name for both scopes keeps the engine
	// from asking for pools again and again.
	addressSpace = "overlayd"
)

// Network is one of the cluster's, as a Docker user knows it.
type Network struct {
	ID, Name string
	Subnets  []netip.Prefix // at most one of each family
	Gateways []netip.Addr   // of the subnets at the same places; invalid = none

	Encrypted bool // hosts encrypt what they send each other on it
	Internal  bool // it has no way out

	Unpublished bool   // a Publisher leaves it alone: Docker has created it, or it is the ingress network
	Origin      string // ID of the Docker network from which it was created; it outlasts ID
}

// Endpoint is a container's place in a network.
type Endpoint struct {
	ID      string
	Network string // ID
	MAC     string
	IPs     []netip.Addr
}

// Cluster is what this package needs of the cluster and of this host.
type Cluster interface {
	// Networks returns all networks, as this node knows them. The error says why there are none: no cluster, for one.
	Networks() ([]Network, error)
	// Lease adds an endpoint of this host for a container that is about to start. Addresses of families that are not
	// among ips are chosen; so is a MAC if it is "". What is not connected within a minute is removed.
	Lease(ctx context.Context, network string, ips []netip.Addr, mac string) (Endpoint, error)
	// Endpoint finds an endpoint of this host by its address.
	Endpoint(network string, ip netip.Addr) (Endpoint, bool)
	// Connect makes the interface of an endpoint in the host's namespace, called device, for the engine to move into the
	// container, whose namespace will be at the path netns. It returns the address of the network's DNS server, to which the
	// engine is to add a route. It is invalid if there is no server, or if another interface of the container has that route:
	// the engine fails to add a route twice.
	Connect(ctx context.Context, endpoint, device, netns string) (resolver netip.Addr, err error)
	// SetNames has the containers of all hosts find an endpoint by these names. Others may have the same.
	SetNames(ctx context.Context, endpoint string, names []string) error
	// Disconnect removes the interface. That there is none is no error.
	Disconnect(endpoint string) error
	// Remove removes the endpoint from the cluster, and what is left of its interface. That there is none is no error.
	Remove(ctx context.Context, endpoint string) error
}

// Plugin is the network driver and the IPAM driver of an engine.
type Plugin struct {
	cluster Cluster
	log     *slog.Logger

	mu     sync.Mutex
	joined map[string]string // endpoint of the cluster by that of the engine, as far as this process has seen it
	pools  map[string]int    // how often a pool was given out without a subnet that the user chose, and not released
	halves map[string]*half  // by network
}

// NewPlugin returns a plugin. Serve has to be called.
func NewPlugin(c Cluster, log *slog.Logger) *Plugin {
	return &Plugin{cluster: c, log: log, joined: map[string]string{}, pools: map[string]int{}, halves: map[string]*half{}}
}

// Driver returns the name by which users call the driver that listens on a socket: that of the file.
func Driver(socket string) string { return strings.TrimSuffix(filepath.Base(socket), ".sock") }

// Listen makes the socket, and its folder if there is none. What another process left there is replaced.
func Listen(socket string) (net.Listener, error) {
	fail := func(err error) (net.Listener, error) {
		return nil, fmt.Errorf("listen for the Docker engine on %s: %w", socket, err)
	}
	if c, err := net.DialTimeout("unix", socket, time.Second); err == nil {
		_ = c.Close() // only asked whether somebody listens
		return fail(errors.New("another overlayd listens there: give each of them a socket of its own (docker.plugin in the configuration)"))
	}
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return fail(err)
	}
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fail(err)
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		return fail(err)
	}
	if err := os.Chmod(socket, 0o600); err != nil { // whoever may write to it attaches containers
		return fail(errors.Join(err, l.Close()))
	}
	return l, nil
}

// Serve answers on l until ctx ends, and closes l.
func (p *Plugin) Serve(ctx context.Context, l net.Listener) error {
	srv := &http.Server{
		Handler: p.handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute,
		ErrorLog: slog.NewLogLogger(p.log.Handler(), slog.LevelDebug),
	}
	stop := context.AfterFunc(ctx, func() {
		soon, cancel := context.WithTimeout(context.Background(), endTime)
		defer cancel()
		if srv.Shutdown(soon) != nil {
			_ = srv.Close() // the requests had their time
		}
	})
	defer stop()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("answer the Docker engine: %w", err)
	}
	return nil
}

// handler answers every call of the protocol.
func (p *Plugin) handler() http.Handler {
	mux := http.NewServeMux()
	constants(mux)
	answer(mux, "/IpamDriver.RequestPool", p.requestPool)
	answer(mux, "/IpamDriver.ReleasePool", p.releasePool)
	answer(mux, "/IpamDriver.RequestAddress", p.requestAddress)
	answer(mux, "/IpamDriver.ReleaseAddress", p.releaseAddress)

	answer(mux, "/NetworkDriver.CreateNetwork", p.createNetwork)
	answer(mux, "/NetworkDriver.DeleteNetwork", p.deleteNetwork)
	answer(mux, "/NetworkDriver.CreateEndpoint", p.createEndpoint)
	answer(mux, "/NetworkDriver.Join", p.join)
	answer(mux, "/NetworkDriver.DeleteEndpoint", p.deleteEndpoint)
	answer(mux, "/NetworkDriver.EndpointOperInfo", func(context.Context, *struct{}) (any, error) {
		return map[string]any{"Value": map[string]any{}}, nil
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		reply(w, http.StatusNotFound, failure{"overlayd does not know the call " + r.URL.Path})
	})
	return mux
}

// constants answers what depends on nothing: what an engine asks when it meets a plugin, and never again if that fails, and calls
// that leave nothing to do.
func constants(mux *http.ServeMux) {
	constant(mux, "/Plugin.Activate", map[string]any{"Implements": []string{"NetworkDriver", "IpamDriver"}})
	constant(mux, "/NetworkDriver.GetCapabilities", map[string]any{"Scope": "local", "ConnectivityScope": "global"})
	constant(mux, "/IpamDriver.GetCapabilities", map[string]any{"RequiresMACAddress": false, "RequiresRequestReplay": false})
	constant(mux, "/IpamDriver.GetDefaultAddressSpaces", map[string]any{
		"LocalDefaultAddressSpace": addressSpace, "GlobalDefaultAddressSpace": addressSpace,
	})
	for _, name := range []string{
		"Leave", "DiscoverNew", "DiscoverDelete", "ProgramExternalConnectivity", "RevokeExternalConnectivity",
		"FreeNetwork",
	} {
		constant(mux, "/NetworkDriver."+name, struct{}{})
	}
}

// failure is how both drivers tell the engine of an error. Its text reaches the user.
type failure struct{ Err string }

func constant(mux *http.ServeMux, path string, out any) {
	mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { reply(w, http.StatusOK, out) })
}

// answer serves one call. A body that is missing counts as an empty request: the engine sends such when it tries again.
func answer[In any](mux *http.ServeMux, path string, do func(context.Context, *In) (any, error)) {
	mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
		in := new(In)
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(in)
		if err != nil && !errors.Is(err, io.EOF) {
			reply(w, http.StatusBadRequest, failure{fmt.Sprintf("overlayd: read the request %s: %v", path, err)})
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), callTime)
		defer cancel()
		out, err := do(ctx, in)
		if err != nil {
			reply(w, http.StatusInternalServerError, failure{"overlayd: " + err.Error()})
			return
		}
		if out == nil {
			out = struct{}{}
		}
		reply(w, http.StatusOK, out)
	})
}

func reply(w http.ResponseWriter, status int, out any) {
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1.1+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(out) // the engine may have gone
}
