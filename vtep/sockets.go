package vtep

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// sockets owns the UDP sockets of the underlay, in one endpoint for each local address, and knows which endpoint reaches each peer.
// Its methods are safe for concurrent use, but move and close must not run at the same time.
type sockets struct {
	cfg      Underlay // its Addresses are not used; see paths.configured
	workers  int      // how many read the sockets
	port     *steer.Port
	prober   *pathmtu.Prober // nil: path probes are off; set before anything is sent
	store    *fdstore.Store
	features *features
	log      *slog.Logger

	retired atomic.Uint64 // receive overflow of endpoints that are gone

	// Each worker holds its own lock while it sends a batch. The read lock of mu would be a cache line that all of them write.
	sending []workerLock

	mu        sync.RWMutex
	endpoints peers.Endpoints        // replaced as a whole
	dests     []underlay.Destination // indexed by fdb.VTEPID; written with mu and all of sending held
}

// all returns the endpoints in use. The slice does not change.
func (s *sockets) all() peers.Endpoints {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.endpoints
}

// has reports whether a is an underlay address in use.
func (s *sockets) has(a netip.Addr) bool { return s.all().At(a) != nil }

// here returns the first underlay address of this host.
func (s *sockets) here() netip.Addr {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if len(s.endpoints) == 0 {
		return netip.Addr{}
	}
	return s.endpoints[0].Local
}

// source returns the local address from which datagrams go to a peer, or the zero Addr.
func (s *sockets) source(id fdb.VTEPID) netip.Addr {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if int(id) < len(s.dests) && s.dests[id].Endpoint != nil {
		return s.dests[id].Endpoint.Local
	}
	return netip.Addr{}
}

func (s *sockets) setDestinations(dests []underlay.Destination) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.sending {
		s.sending[i].Lock()
		defer s.sending[i].Unlock()
	}
	s.dests = dests
}

// move makes locals the addresses in use. It returns the new endpoints, and those that the caller must retire. After an error
// nothing has changed.
func (s *sockets) move(locals []netip.Addr) (opened, unused peers.Endpoints, err error) {
	old := s.all()
	var next peers.Endpoints
	for _, a := range locals {
		e := old.At(a)
		if e == nil {
			e, err = s.openEndpoint(a)
			if err != nil {
				for _, e := range opened {
					_ = e.Close() // err is the error that matters
				}
				return nil, nil, err
			}
			opened = append(opened, e)
		}
		next = append(next, e)
	}
	if len(opened) == 0 && len(next) == len(old) {
		return nil, nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endpoints = next
	return opened, slices.DeleteFunc(slices.Clone(old), func(e *underlay.Endpoint) bool { return slices.Contains(next, e) }), nil
}

// retire closes an endpoint that no worker uses any more.
func (s *sockets) retire(e *underlay.Endpoint) error {
	s.retired.Add(e.Overflow())
	return e.Close()
}

func (s *sockets) close() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.endpoints {
		if failed := e.Close(); failed != nil {
			err = errors.Join(err, fmt.Errorf("closing the sockets of %v: %w", e.Local, failed))
		}
	}
	s.endpoints = nil
	return err
}

// status returns the addresses in use, and the datagrams that found a receive buffer full.
func (s *sockets) status() (addresses []netip.Addr, overflow uint64) {
	overflow = s.retired.Load()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, e := range s.endpoints {
		addresses = append(addresses, e.Local)
		overflow += e.Overflow()
	}
	return addresses, overflow
}

// noteDegraded records the destinations for which UDP GSO is currently unavailable.
func (s *sockets) noteDegraded() {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var refused []string
	for _, e := range s.endpoints {
		for _, a := range e.Refused() {
			refused = append(refused, a.String())
		}
	}
	why := ""
	if len(refused) > 0 {
		why = "not towards " + strings.Join(refused, ", ") + ": IPsec covers it, or checksum offload is off at the device"
	}
	s.features.suspend(FeatureUDPGSO, why)
}

// openEndpoint opens the sockets at the local address a.
func (s *sockets) openEndpoint(a netip.Addr) (*underlay.Endpoint, error) {
	c := underlay.Config{
		Local: a, Port: s.cfg.Port, TTL: s.cfg.TTL,
		Checksum:  s.cfg.Checksum != ChecksumOff || a.Is6(),
		Receivers: s.workers * s.features.lanes(s.workers),
		Readers:   s.workers,
		GSO:       s.features.on(FeatureUDPGSO),
		GRO:       s.features.on(FeatureUDPGRO),
		Batch:     s.features.on(FeatureUDPBatch),
		Log:       s.log,
		Store:     s.store,
		Hint:      s.hint,
	}
	if s.features.on(FeatureSourcePorts) {
		c.Sources, c.SealedSources = sourcePorts, sourcePorts
	}
	e, err := openAtPort(s.port, s.features, c)
	switch {
	case err == nil:
	case errors.Is(err, unix.EADDRINUSE):
		return nil, &HostError{"underlay.port", err}
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return nil, &HostError{
			"underlay.addresses",
			fmt.Errorf("no interface of this host has the address %v: correct it, or leave it out to have it derived: %w", a, err),
		}
	default:
		return nil, fmt.Errorf("opening the underlay: %w", err)
	}
	s.features.missing(FeatureUDPGSO, e.Missing["gso"])
	s.features.missing(FeatureUDPGRO, e.Missing["gro"])
	return e, nil
}

// openAtPort opens an endpoint behind the kernel's VXLAN socket, and falls back to binding the port. It tries the
// kernel's socket even after a failure for another address, because an open endpoint may already hold the port.
func openAtPort(port *steer.Port, f *features, c underlay.Config) (*underlay.Endpoint, error) {
	if port == nil || !f.on(FeatureFastPath) && !port.InUse() {
		return steer.Bind(c, FeatureTunnelGRO+" is off ("+f.whyOff(FeatureTunnelGRO)+")")
	}
	e, why := port.Open(c)
	if why == nil || errors.Is(why, unix.EADDRNOTAVAIL) || errors.As(why, new(*steer.TakenError)) {
		return e, why
	}
	e, err := steer.Bind(c, FeatureTunnelGRO+" does not work ("+why.Error()+")")
	if err == nil {
		f.missing(FeatureTunnelGRO, why)
	}
	return e, err
}

// hint is underlay.Config.Hint.
func (s *sockets) hint(remote netip.Addr, path int, quoted []byte) {
	if s.prober != nil {
		s.prober.Hint(remote, path, quoted)
	}
}
