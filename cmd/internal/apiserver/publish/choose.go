package publish

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/text/portspec"
	"github.com/overlayd/overlayd/vtep"
)

// chooser finds free ports of the host for one request.
type chooser struct {
	taken     map[hostPort][]netip.Addr
	ephemeral portspec.Range
	reserved  map[uint16]bool // ip_local_reserved_ports, which the operator keeps from automatic use
	next      int             // offset in ephemeral; consecutive ports are listed as one range
}

func newChooser(published []vtep.Published) *chooser {
	c := &chooser{taken: map[hostPort][]netip.Addr{}, reserved: map[uint16]bool{}}
	for _, p := range published {
		c.taken[keyOf(p)] = append(c.taken[keyOf(p)], p.Address)
	}
	if _, err := fmt.Sscan(sysctl.Get("net/ipv4/ip_local_port_range"), &c.ephemeral.First, &c.ephemeral.Last); err != nil {
		c.ephemeral = portspec.Range{First: 32768, Last: 60999} // the kernel's default
	}
	for text := range strings.SplitSeq(sysctl.Get("net/ipv4/ip_local_reserved_ports"), ",") {
		if s, err := portspec.ParseHost(text); err == nil {
			for k := range uint16(s.Host.Len()) {
				c.reserved[s.Host.First+k] = true
			}
		}
	}
	// A random start keeps the clients of a removed container away from the next one.
	c.next = rand.N(c.ephemeral.Len())
	return c
}

// choose sets p.Port to the lowest free port of a range or, without one, to a free ephemeral port.
func (c *chooser) choose(p *vtep.Published, among portspec.Range) error {
	for k := range uint16(among.Len()) {
		if c.take(p, among.First+k) {
			return nil
		}
	}
	if among.Len() > 0 {
		return fmt.Errorf("all of the ports %v of this host are taken: choose another range", among)
	}
	for range c.ephemeral.Len() {
		port := c.ephemeral.First + uint16(c.next%c.ephemeral.Len())
		c.next++
		if !c.reserved[port] && c.take(p, port) {
			return nil
		}
	}
	return fmt.Errorf("all of the ports %v of this host are taken: name a port, or widen net.ipv4.ip_local_port_range", c.ephemeral)
}

// take gives p a port, if that is free.
func (c *chooser) take(p *vtep.Published, port uint16) bool {
	key := hostPort{p.UDP, p.SCTP, port}
	overlaps := func(a netip.Addr) bool {
		b := p.Address
		eitherOnAll := !a.IsValid() || !b.IsValid()
		wildcardCovers := a.Is4() == b.Is4() && (a.IsUnspecified() || b.IsUnspecified())
		return a == b || eitherOnAll || wildcardCovers
	}
	addresses := []netip.Addr{p.Address}
	if !p.Address.IsValid() {
		addresses = []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	}
	bound := func(a netip.Addr) bool { return !p.SCTP && inUse(p.UDP, netip.AddrPortFrom(a, port)) }
	if slices.ContainsFunc(c.taken[key], overlaps) || slices.ContainsFunc(addresses, bound) {
		return false
	}
	p.Port, c.taken[key] = port, append(c.taken[key], p.Address)
	return true
}

// inUse reports whether a socket has the port. The VTEP reports other errors when it reserves the port. link.ReservePort would search
// all processes for the owner of each port.
func inUse(udp bool, a netip.AddrPort) bool {
	family, kind := unix.AF_INET6, unix.SOCK_STREAM
	var at unix.Sockaddr = &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
	if a.Addr().Is4() {
		family, at = unix.AF_INET, &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	if udp {
		kind = unix.SOCK_DGRAM
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	if family == unix.AF_INET6 && unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1) != nil {
		return false
	}
	return errors.Is(unix.Bind(fd, at), unix.EADDRINUSE)
}
