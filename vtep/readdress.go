package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// SetAddresses replaces Config.Underlay.Addresses, before or during Run. Sockets on unchanged addresses stay open. If a
// new address is not usable yet, SetAddresses returns an error and the old addresses stay in use. The VTEP then retries
// whenever links, addresses or routes change. After a *ConfigError nothing has changed.
func (v *VTEP) SetAddresses(addresses []netip.Addr) error {
	v.change.Lock()
	defer v.change.Unlock()
	if len(addresses) == 0 {
		return &ConfigError{"underlay.addresses", errors.New("the list is empty: give at least one address")}
	}
	if err := validateAddresses("underlay.addresses", addresses); err != nil {
		return err
	}
	v.cfg.Underlay.Addresses = slices.Clone(addresses)
	v.followRoutes()
	for _, a := range addresses {
		if v.endpoints.At(a) == nil {
			return fmt.Errorf("cannot use the underlay address %v: see the log for the reason", a)
		}
	}
	return nil
}

// SetScope replaces Config.Scope, before or during Run. Frames for a peer whose route leaves it are dropped.
func (v *VTEP) SetScope(s *route.Scope) {
	v.change.Lock()
	defer v.change.Unlock()
	v.cfg.Scope = s
	v.peers.SetScope(s)
	v.followRoutes()
}

// followRoutes applies a change of the host's addresses or routes. v.change is held.
func (v *VTEP) followRoutes() {
	v.followAddresses(true)
	v.peers.Refresh()
	v.peers.Resize(v.followMTU)
}

// localAddresses returns the configured underlay addresses, or else derives them from the routes to the peers.
func (v *VTEP) localAddresses(routesChanged bool) (locals []netip.Addr, err error) {
	switch {
	case len(v.cfg.Underlay.Addresses) > 0:
		return v.cfg.Underlay.Addresses, nil
	case v.peers != nil:
		locals, err = v.peers.Sources(routesChanged)
	default: // New has not added the networks yet
		var all []netip.Addr
		for _, n := range v.cfg.Networks {
			all = append(all, n.Peers...)
		}
		locals, err = peers.Sources(all, v.cfg.Underlay.Port)
	}
	if err != nil {
		return nil, &HostError{"underlay.addresses", fmt.Errorf("none is configured, and none can be derived: %w", err)}
	}
	return locals, nil
}

// moveEndpoints opens endpoints for new local addresses. It returns the new endpoints and those no longer used for
// sending.
func (v *VTEP) moveEndpoints(routesChanged bool) (opened, closed peers.Endpoints, err error) {
	locals, err := v.localAddresses(routesChanged)
	if errors.Is(err, peers.ErrNoPeers) {
		return nil, nil, nil
	}
	var next peers.Endpoints
	for _, a := range locals {
		e := v.endpoints.At(a)
		if e == nil {
			if e, err = v.openEndpoint(a); err != nil {
				break
			}
			opened = append(opened, e)
		}
		next = append(next, e)
	}
	if err != nil || len(opened) == 0 && len(next) == len(v.endpoints) {
		for _, e := range opened {
			_ = e.Close() // err is the error that matters
		}
		return nil, nil, err
	}
	closed = slices.DeleteFunc(slices.Clone(v.endpoints), func(e *underlay.Endpoint) bool { return slices.Contains(next, e) })
	v.sendMu.Lock()
	v.endpoints = next
	v.sendMu.Unlock()
	v.peers.SetEndpoints(next)
	return opened, closed, nil
}
