//go:build linux

package link

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// ReservePort binds a TCP or UDP port of this host until the result is closed. Nothing listens on it, because DNAT
// redirects the traffic. A client that reaches the socket itself is refused, or gets no reply over UDP. If the port is
// in use, the error names its owner.
//
// A process that may not bind privileged ports only checks that they are free.
func ReservePort(udp bool, a netip.AddrPort) (io.Closer, error) {
	fd, err := bindTo(udp, a, false)
	if errors.Is(err, unix.EADDRINUSE) && !udp && TCPPortOwner(a) == "" {
		fd, err = bindTo(udp, a, true) // TIME_WAIT sockets hold the port for up to a minute
	}
	switch {
	case err == nil:
		return os.NewFile(uintptr(fd), "reserved port"), nil
	case errors.Is(err, unix.EACCES) && ownerOf(udp, a) == "":
		return io.NopCloser(nil), nil
	case errors.Is(err, unix.EADDRINUSE), errors.Is(err, unix.EACCES):
		owner := cmp.Or(ownerOf(udp, a), "another socket")
		return nil, fmt.Errorf("port %d/%s of this host is taken by %s: stop that, or choose another port",
			a.Port(), protocolOf(udp), owner)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return nil, fmt.Errorf("no interface of this host has the address %v: "+
			"choose one that `ip address` shows, or none for all", a.Addr())
	}
	return nil, fmt.Errorf("reserve port %d/%s of this host: %w", a.Port(), protocolOf(udp), err)
}

func protocolOf(udp bool) string {
	if udp {
		return "udp"
	}
	return "tcp"
}

func ownerOf(udp bool, a netip.AddrPort) string {
	if udp {
		return UDPPortOwner(a)
	}
	return TCPPortOwner(a)
}

// bindTo returns a socket that is bound but receives nothing.
func bindTo(udp bool, a netip.AddrPort, reuse bool) (fd int, err error) {
	family, kind := unix.AF_INET6, unix.SOCK_STREAM
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
	if a.Addr().Is4() {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	if udp {
		kind = unix.SOCK_DGRAM
	}
	fd, err = unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1)
	}
	if reuse {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	}
	if udp {
		nothing := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
		dropAll := &unix.SockFprog{Len: 1, Filter: &nothing[0]}
		err = errors.Join(err, unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll))
	}
	if err == nil {
		err = unix.Bind(fd, to)
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
