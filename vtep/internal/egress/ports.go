package egress

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/vtep/internal/inherit"
)

// Port is a port of this host that DNAT forwards to a container.
type Port struct {
	UDP     bool       `json:"udp,omitempty"`    // or else TCP, unless SCTP is set
	Address netip.Addr `json:"address,omitzero"` // of this host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16     `json:"port"`             // of this host
	ToPort  uint16     `json:"to_port"`          // of the container
	SCTP    bool       `json:"sctp,omitempty"`
	Ranged  bool       `json:"ranged,omitempty"` // it was published as part of a range, and is listed so
}

// String returns the port of the host, such as 192.0.2.1:8080/tcp.
func (p Port) String() string {
	text := fmt.Sprint(p.Port)
	if p.Address.IsValid() {
		text = netip.AddrPortFrom(p.Address, p.Port).String()
	}
	switch {
	case p.SCTP:
		return text + "/sctp"
	case p.UDP:
		return text + "/udp"
	}
	return text + "/tcp"
}

// PortError says why a list of ports was refused.
type PortError struct {
	Index int // index in the list; -1 = the whole list
	Err   error
}

func (e *PortError) Error() string { return e.Err.Error() }

// portKey is a port of the host, at any address.
type portKey struct {
	udp, sctp bool
	port      uint16
}

func (p Port) key() portKey { return portKey{p.UDP, p.SCTP, p.Port} }

// overlap reports whether two addresses of published ports have a destination in common.
func overlap(a, b netip.Addr) bool {
	if !a.IsValid() || !b.IsValid() { // a port without an address is published on all addresses of both families
		return true
	}
	if a.IsUnspecified() || b.IsUnspecified() {
		return a.Is4() == b.Is4()
	}
	return a == b
}

// ports finds conflicts between published ports in constant time, because an endpoint may have thousands. It holds a
// socket for each, so that other programs cannot bind it.
type ports struct {
	store   *fdstore.Store
	claims  map[portKey][]claim
	bound   map[portKey][]boundPort
	sockets uint64
}

type claim struct {
	Port
	owner *endpoint
}

type boundPort struct {
	address netip.Addr
	socket  io.Closer // nil: the port was free, but the limit of open files leaves no room for it
}

// claimAll publishes all ports of an endpoint, or none.
func (ps *ports) claimAll(e *endpoint) error {
	for i, p := range e.Ports {
		if err := ps.claim(e, p); err != nil {
			ps.unclaim(e)
			e.published = nil
			return &PortError{i, err}
		}
	}
	return nil
}

// claimFree publishes the ports of an endpoint that are free, and records why the others are not.
func (ps *ports) claimFree(e *endpoint) {
	const mostNamed = 3
	var why []string
	for _, p := range e.Ports {
		if err := ps.claim(e, p); err != nil && len(why) < mostNamed {
			why = append(why, fmt.Sprintf("%v is not published: %v", p, err))
		}
	}
	if more := len(e.Ports) - len(e.published) - len(why); more > 0 {
		why = append(why, fmt.Sprintf("%d more ports are not published", more))
	}
	if len(why) > 0 {
		e.missing = errors.New(strings.Join(why, "; "))
	}
}

// claim publishes and reserves one port, unless it conflicts with another.
func (ps *ports) claim(e *endpoint, p Port) error {
	switch {
	case p.Port == 0 || p.ToPort == 0:
		return errors.New("0 is not a port: choose one from 1 to 65535")
	case p.SCTP && p.UDP:
		return errors.New("a port has one protocol: set UDP or SCTP")
	case p.SCTP && !ruleset.TracksSCTP():
		return errors.New("this kernel cannot forward SCTP ports: use one with CONFIG_NF_CT_PROTO_SCTP")
	}
	for _, other := range ps.claims[p.key()] {
		switch {
		case !overlap(p.Address, other.Address):
		case other.owner != e:
			return fmt.Errorf("%v is already published to endpoint %s of network %s: choose another port, or unpublish it there",
				p, cmp.Or(other.owner.Name, other.owner.ID), other.owner.Network)
		case p.ToPort != other.ToPort || p.Address == other.Address: // 8080:80 and [::]:8080:80 overlap, but agree
			return fmt.Errorf("%v is already published to port %d of this endpoint: unpublish %v first, or choose another port",
				p, other.ToPort, other.Port.Port)
		}
	}
	c := claim{p, e}
	for _, a := range c.reserved() {
		if err := ps.reserve(p.key(), a); err != nil {
			return err
		}
	}
	ps.claims[p.key()], e.published = append(ps.claims[p.key()], c), append(e.published, p)
	return nil
}

// unclaim drops the claims of an endpoint. Its sockets stay open until release, so no other program can bind the ports
// meanwhile.
func (ps *ports) unclaim(e *endpoint) {
	for _, p := range e.published {
		store(ps.claims, p.key(), slices.DeleteFunc(ps.claims[p.key()], func(c claim) bool { return c.owner == e }))
	}
}

func store[T any](m map[portKey][]T, key portKey, list []T) {
	m[key] = list
	if len(list) == 0 {
		delete(m, key)
	}
}

// reserved returns the addresses to bind for a claim. SCTP ports are not reserved: a socket would load the kernel's
// SCTP module, which aborts the associations of userspace SCTP stacks.
func (c claim) reserved() (out []netip.Addr) {
	if c.owner.PortsHeld || c.SCTP {
		return nil
	}
	for _, a := range c.owner.Addresses {
		switch {
		case !c.Address.IsValid() && a.Addr().Is4():
			out = append(out, netip.IPv4Unspecified())
		case !c.Address.IsValid():
			out = append(out, netip.IPv6Unspecified())
		case c.Address.Is4() == a.Addr().Is4():
			out = append(out, c.Address)
		}
	}
	return out
}

// reserve binds a port, unless an overlapping address is already bound. The kernel would not bind both a wildcard and a
// specific address.
func (ps *ports) reserve(key portKey, a netip.Addr) error {
	if slices.ContainsFunc(ps.bound[key], func(b boundPort) bool { return overlap(b.address, a) }) {
		return nil
	}
	socket, err := inherit.ReservePort(ps.store, key.udp, netip.AddrPortFrom(a, key.port))
	if err != nil {
		return err
	}
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil && ps.sockets >= files.Cur/2 { // the other half is for networks and clients
		_ = socket.Close() // nothing was written to it
		socket = nil
	} else {
		ps.sockets++
	}
	ps.bound[key] = append(ps.bound[key], boundPort{a, socket})
	return nil
}

// release closes the unclaimed sockets on these ports, and binds the overlapping addresses that are still claimed. It
// returns the first error.
func (ps *ports) release(list []Port) (err error) {
	for _, p := range list {
		var wanted []netip.Addr
		for _, c := range ps.claims[p.key()] {
			wanted = append(wanted, c.reserved()...)
		}
		store(ps.bound, p.key(), slices.DeleteFunc(ps.bound[p.key()], func(b boundPort) bool {
			unwanted := !slices.Contains(wanted, b.address)
			if unwanted && b.socket != nil {
				err = cmp.Or(err, b.socket.Close())
				ps.sockets--
			}
			return unwanted
		}))
		for _, a := range wanted {
			err = cmp.Or(err, ps.reserve(p.key(), a))
		}
	}
	return err
}

// close closes all sockets, and returns the first error.
func (ps *ports) close() (err error) {
	for _, bound := range ps.bound {
		for _, b := range bound {
			if b.socket != nil {
				err = cmp.Or(err, b.socket.Close())
			}
		}
	}
	clear(ps.bound)
	return err
}
