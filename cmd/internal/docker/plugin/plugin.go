package plugin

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
	// callTime bounds how long a request waits for the cluster. The engine has no timeout of its own.
	callTime = 20 * time.Second
	// endTime is the grace period for requests in flight at shutdown.
	endTime = 2 * time.Second
	// addressSpace is the name of this driver's IPAM address space. Using one name for both scopes stops the engine
	// from requesting pools repeatedly.
	addressSpace = "overlayd"
)

// Network is a cluster network.
type Network struct {
	ID, Name string
	Subnets  []netip.Prefix // at most one of each family
	Gateways []netip.Addr   // parallel to Subnets; invalid = none

	Encrypted  bool // traffic between hosts is encrypted
	Internal   bool // no egress
	BridgeMode bool // Docker has created it with dockerapi.ModeOption

	Unpublished bool   // a Publisher leaves it alone: Docker has created it, or it is the ingress network
	Origin      string // ID of the Docker network from which it was created; it outlasts ID
}

// Endpoint is a container's attachment to a network.
type Endpoint struct {
	ID      string
	Network string // ID
	MAC     string
	IPs     []netip.Addr
}

// Cluster is what this package needs of the cluster and of this host.
type Cluster interface {
	// Networks returns all networks in this node's replica. It fails if, for example, the node is not in a cluster.
	Networks() ([]Network, error)
	// Lease adds a local endpoint for a starting container. It allocates an address for each family missing from ips,
	// and a MAC if mac is "". The lease expires unless it is connected within a minute.
	Lease(ctx context.Context, network string, ips []netip.Addr, mac string) (Endpoint, error)
	// Endpoint finds an endpoint of this host by its address.
	Endpoint(network string, ip netip.Addr) (Endpoint, bool)
	// Connect creates an endpoint's interface, named device, in the host's namespace. The engine moves it to the
	// container's namespace at netns. Connect returns the address of the network's DNS server, for which the engine
	// must add a route. The address is invalid if there is no server, or if another interface of the container has that
	// route, because the engine fails on a duplicate route.
	Connect(ctx context.Context, endpoint, device, netns string) (resolver netip.Addr, err error)
	// SetNames sets an endpoint's cluster-wide DNS names. Endpoints may share names.
	SetNames(ctx context.Context, endpoint string, names []string) error
	// Disconnect removes the interface. It succeeds if there is none.
	Disconnect(endpoint string) error
	// Remove removes the endpoint from the cluster, and its interface if that still exists. It succeeds if there is no
	// such endpoint.
	Remove(ctx context.Context, endpoint string) error
}

// Plugin is the network driver and the IPAM driver of an engine.
type Plugin struct {
	cluster Cluster
	log     *slog.Logger

	mu     sync.Mutex
	joined map[string]string // cluster endpoint ID by Docker endpoint ID, since this process started
	pools  map[string]int    // unreleased requests without an explicit subnet, by pool ID
	halves map[string]*half  // by network
}

// NewPlugin returns a plugin. Call Serve next.
func NewPlugin(c Cluster, log *slog.Logger) *Plugin {
	return &Plugin{cluster: c, log: log, joined: map[string]string{}, pools: map[string]int{}, halves: map[string]*half{}}
}

// Driver returns the driver name that Docker derives from a socket path.
func Driver(socket string) string { return strings.TrimSuffix(filepath.Base(socket), ".sock") }

// Listen creates the socket and, if necessary, its directory. It replaces a stale socket.
func Listen(socket string) (net.Listener, error) {
	fail := func(err error) (net.Listener, error) {
		return nil, fmt.Errorf("listen for the Docker engine on %s: %w", socket, err)
	}
	if c, err := net.DialTimeout("unix", socket, time.Second); err == nil {
		_ = c.Close() // the connection was only a probe
		return fail(errors.New("another overlayd listens there: " +
			"give each of them a socket of its own (docker.plugin in the configuration)"))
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
	if err := os.Chmod(socket, 0o600); err != nil { // write access allows attaching containers
		return fail(errors.Join(err, l.Close()))
	}
	return l, nil
}

// Serve handles requests on l until ctx is done, and closes l.
func (p *Plugin) Serve(ctx context.Context, l net.Listener) error {
	srv := &http.Server{
		Handler: p.handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute,
		ErrorLog: slog.NewLogLogger(p.log.Handler(), slog.LevelDebug),
	}
	stop := context.AfterFunc(ctx, func() {
		soon, cancel := context.WithTimeout(context.Background(), endTime)
		defer cancel()
		if srv.Shutdown(soon) != nil {
			_ = srv.Close() // the grace period has expired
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

// constants registers the calls with fixed replies: no-ops, and the handshake, which the engine never retries after a
// failure.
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

// answer registers the handler for one call. A missing body counts as an empty request, because the engine omits it on
// retries.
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
