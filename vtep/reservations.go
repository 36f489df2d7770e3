package vtep

import (
	"cmp"
	"io"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link"
)

// reservation is a port of the host that is kept for a container.
type reservation struct {
	hostPortKey
	address netip.Addr
}

// reservations are the ports at which nobody else is to listen. SCTP ports are not reserved: a socket would load the kernel's SCTP
// module, which aborts the associations of SCTP stacks in user space.
func (p Published) reservations(at *attachment) (out []reservation) {
	if at.PortsHeld || p.SCTP {
		return nil
	}
	for _, a := range at.Addresses {
		switch {
		case !p.Address.IsValid() && a.Addr().Is4():
			out = append(out, reservation{p.key(), netip.IPv4Unspecified()})
		case !p.Address.IsValid():
			out = append(out, reservation{p.key(), netip.IPv6Unspecified()})
		case p.Address.Is4() == a.Addr().Is4():
			out = append(out, reservation{p.key(), p.Address})
		}
	}
	return out
}

// reservations holds a socket for each published port, so that other programs cannot bind it. The zero value holds none.
type reservations struct {
	ports   map[hostPortKey][]boundPort
	sockets uint64
}

type boundPort struct {
	address netip.Addr
	socket  io.Closer // nil: the port was free, but the limit of open files leaves no room for it
}

// take reserves a port. A socket for all addresses stands in for one address, and the other way round: the kernel would not bind both.
func (h *reservations) take(r reservation) error {
	if slices.ContainsFunc(h.ports[r.hostPortKey], func(b boundPort) bool { return overlap(b.address, r.address) }) {
		return nil
	}
	socket, err := link.ReservePort(r.udp, netip.AddrPortFrom(r.address, r.port))
	if err != nil {
		return err
	}
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil && h.sockets >= files.Cur/2 { // the other half is for networks and clients
		_ = socket.Close() // nothing was written to it
		socket = nil
	} else {
		h.sockets++
	}
	if h.ports == nil {
		h.ports = map[hostPortKey][]boundPort{}
	}
	h.ports[r.hostPortKey] = append(h.ports[r.hostPortKey], boundPort{r.address, socket})
	return nil
}

// keepOnly closes the sockets that are not wanted, and takes the ports for which these stood in. It returns the first error.
func (h *reservations) keepOnly(wanted map[reservation]bool) (err error) {
	for key, bound := range h.ports {
		h.ports[key] = slices.DeleteFunc(bound, func(b boundPort) bool {
			unwanted := !wanted[reservation{key, b.address}]
			if unwanted && b.socket != nil {
				err = cmp.Or(err, b.socket.Close())
				h.sockets--
			}
			return unwanted
		})
		if len(h.ports[key]) == 0 {
			delete(h.ports, key)
		}
	}
	for r := range wanted {
		err = cmp.Or(err, h.take(r))
	}
	return err
}
