package peers

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// maxDerived limits the local addresses that are derived from routes.
const maxDerived = 8

// ErrNoPeers means that no local address can be derived, because there is no route to look up.
var ErrNoPeers = errors.New("no network has a peer")

// errNoPath is the problem of a node behind NAT without any path.
var errNoPath = errors.New("it is behind NAT, and there is neither a direct path nor a relay: " +
	"check that it runs, and that it can send UDP to the VXLAN port of a relay")

// Endpoints are the sockets of this host's underlay addresses, in order of preference.
type Endpoints []*underlay.Endpoint

// At returns the endpoint with the address a, or nil.
func (all Endpoints) At(a netip.Addr) *underlay.Endpoint {
	for _, e := range all {
		if e.Local == a {
			return e
		}
	}
	return nil
}

func (all Endpoints) addresses() (locals []netip.Addr) {
	for _, e := range all {
		locals = append(locals, e.Local)
	}
	return locals
}

// from returns the endpoint at local, or else the first one of remote's family, or nil.
func (all Endpoints) from(local, remote netip.Addr) *underlay.Endpoint {
	if e := all.At(local); e != nil {
		return e
	}
	for _, e := range all {
		if mtu.FamilyOf(e.Local) == mtu.FamilyOf(remote) {
			return e
		}
	}
	return nil
}

// host is the local side of all paths. It has its own lock, because the prober must not wait for the Table.
type host struct {
	port      uint16 // of VXLAN at the peers
	mu        sync.RWMutex
	endpoints Endpoints // written with Table.mu held, too
	scope     atomic.Pointer[route.Scope]
	taps      sync.Map // names of the TAPs that are interfaces of the host

	routesChanged atomic.Bool // the prober's lookups have to read the devices again
}

// family returns the address family of the first endpoint.
func (h *host) family() mtu.Family {
	if len(h.endpoints) == 0 {
		return 0
	}
	return mtu.FamilyOf(h.endpoints[0].Local)
}

func (h *host) isTAP(device string) bool {
	_, ok := h.taps.Load(device)
	return ok
}

// route returns how the host sends datagrams to remote, and from which of its endpoints.
func (h *host) route(routes *route.Resolver, remote netip.Addr) (link.Route, error) {
	if addr.IsPlaceholder(remote) {
		return link.Route{}, errNoPath
	}
	h.mu.RLock()
	locals := h.endpoints.addresses()
	h.mu.RUnlock()
	found, err := routes.Among(locals, remote, h.port)
	r := link.Route{Src: found.Src, Device: found.Device, Index: found.Index, MTU: mtu.UnderlayMTU(found.MTU)}
	switch {
	case err != nil:
		return r, err
	case slices.Contains(locals, remote):
		return r, fmt.Errorf("%v is an address of this host", remote)
	case h.isTAP(r.Device):
		return r, fmt.Errorf("the route to %v leads into the overlay itself (%s): use overlay addresses that no peer has", remote, r.Device)
	}
	return r, h.scope.Load().Check(r.Device, remote)
}

// devicesLast is how long the prober's lookups reuse what they have read of a device. It covers one pass over the peers.
const devicesLast = 20 * time.Millisecond

// proberRoutes returns the function with which the prober looks up routes.
func (h *host) proberRoutes() func(remote netip.Addr) (pathmtu.Route, error) {
	var routes route.Resolver
	var read time.Time
	return func(remote netip.Addr) (pathmtu.Route, error) {
		if h.routesChanged.Swap(false) || time.Since(read) > devicesLast {
			routes.Close()
			read = time.Now()
		}
		defer routes.CloseSocket()
		r, err := h.route(&routes, remote)
		if isOutside(err) {
			err = forbidden{err}
		}
		return pathmtu.Route{Local: r.Src, Device: r.Device, MTU: r.MTU}, err
	}
}

// forbidden makes an error a pathmtu.ErrForbidden, and keeps its text.
type forbidden struct{ error }

func (forbidden) Is(target error) bool { return target == pathmtu.ErrForbidden }

// SetScope limits the interfaces that lead to peers. The caller then calls Refresh.
func (t *Table) SetScope(s *route.Scope) { t.host.scope.Store(s) }

// sender adapts a send method of Endpoint for the prober. A full buffer or device queue counts as packet loss, not as
// an error.
func (h *host) sender(send func(*underlay.Endpoint, netip.Addr, []byte) error) func(local, remote netip.Addr, payload []byte) error {
	return func(local, remote netip.Addr, payload []byte) error {
		h.mu.RLock()
		defer h.mu.RUnlock()
		e := h.endpoints.At(local)
		if e == nil {
			return fmt.Errorf("%v is no longer an underlay address", local)
		}
		if err := send(e, remote, payload); !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.EAGAIN) {
			return err
		}
		return nil
	}
}

// SetEndpoints replaces the endpoints. When it returns, the old ones are no longer used for sending.
func (t *Table) SetEndpoints(endpoints Endpoints) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.host.mu.Lock()
	t.host.endpoints = endpoints
	t.host.mu.Unlock()
	t.networks.device, t.fast.uplink = 0, 0
	t.followNAT()
	if t.host.scope.Load() != nil { // the route from a new address may leave it
		t.update(t.peers...)
	} else {
		t.fast.update(t.peers, len(t.peers)) // the firewall may close a new address
	}
	t.publish()
	t.feed()
}

// Sources returns one local address per family: the source of the route to the first routable peer, at this UDP port.
func Sources(peers []netip.Addr, port uint16) (found []netip.Addr, err error) {
	err = ErrNoPeers
	for _, p := range peers {
		if addr.IsPlaceholder(p) || slices.ContainsFunc(found, func(a netip.Addr) bool { return mtu.FamilyOf(a) == mtu.FamilyOf(p) }) {
			continue
		}
		var r route.Route
		r, err = route.Lookup(route.Flow{Dst: p, Port: port})
		if err == nil {
			found = append(found, r.Src)
		}
	}
	if len(found) > 0 {
		return found, nil
	}
	return nil, err
}

// Sources derives the local addresses from the routes to the members of networks, and to all addresses of nodes. It looks up
// the routes to a node once, or again if reread is set.
func (t *Table) Sources(reread bool) ([]netip.Addr, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	found, err := Sources(t.members(), t.cfg.Port)
	if t.Prober == nil { // only probes choose among several addresses
		return found, err
	}
	defer t.routes.Close()
	for _, name := range slices.SortedFunc(maps.Keys(t.cluster.nodes), netip.Addr.Compare) {
		if addr.IsPlaceholder(name) { // its private addresses say nothing about this host's underlay
			continue
		}
		if _, cached := t.cluster.sources[name]; reread || !cached {
			t.cluster.sources[name] = nil
			for _, a := range t.cluster.nodes[name].Candidates {
				if r, err := t.routes.Lookup(route.Flow{Dst: a, Port: t.cfg.Port}); err == nil && r.Device != "lo" {
					t.cluster.sources[name] = append(t.cluster.sources[name], r.Src)
				}
			}
		}
		for _, a := range t.cluster.sources[name] {
			if len(found) < maxDerived && !slices.Contains(found, a) {
				found, err = append(found, a), nil
			}
		}
	}
	return found, err
}
