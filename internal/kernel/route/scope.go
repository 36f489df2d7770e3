package route

import (
	"fmt"
	"net/netip"
	"slices"
)

// Scope lists the interfaces by which tunnel datagrams may leave the host. A nil *Scope allows all of them. A Scope is
// immutable.
type Scope struct {
	Interfaces []string // may carry datagrams to any address
	Limited    []string // may carry datagrams to Prefixes only
	Prefixes   []netip.Prefix
	Exempt     []netip.Addr // may be reached by any interface
}

// Allows reports whether a datagram to dst may leave by an interface.
func (s *Scope) Allows(device string, dst netip.Addr) bool {
	dst = dst.WithZone("")
	if s == nil || device == "lo" {
		return true
	}
	if slices.Contains(s.Interfaces, device) || slices.Contains(s.Exempt, dst) {
		return true
	}
	return slices.Contains(s.Limited, device) && slices.ContainsFunc(s.Prefixes, func(p netip.Prefix) bool { return p.Contains(dst) })
}

// Check returns an *OutsideError unless s allows the datagram.
func (s *Scope) Check(device string, dst netip.Addr) error {
	if s.Allows(device, dst) {
		return nil
	}
	return &OutsideError{Device: device, Dst: dst}
}

// Devices returns all interfaces that may carry datagrams, sorted.
func (s *Scope) Devices() []string {
	if s == nil {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Interfaces, s.Limited))))
}

// Equal reports whether both scopes have the same lists.
func (s *Scope) Equal(o *Scope) bool {
	if s == nil || o == nil {
		return s == o
	}
	return slices.Equal(s.Interfaces, o.Interfaces) &&
		slices.Equal(s.Limited, o.Limited) &&
		slices.Equal(s.Prefixes, o.Prefixes) &&
		slices.Equal(s.Exempt, o.Exempt)
}

// OutsideError reports a route that leaves a Scope.
type OutsideError struct {
	Device string
	Dst    netip.Addr
}

func (e *OutsideError) Error() string {
	return fmt.Sprintf("the route to %v by %s is outside the allowed underlay: see `overlayctl doctor`", e.Dst, e.Device)
}
