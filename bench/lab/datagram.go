package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
)

// TooBig sends UDP packets of size bytes, IP header included, with DF set until the kernel returns EMSGSIZE. That
// happens at once or after an ICMP error. It returns the kernel's path MTU.
func TooBig(ctx context.Context, from load.Namespace, to netip.Addr, size int) (reported int, err error) {
	fd, err := dialDF(from, to)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	payload := make([]byte, size-udpHeaders(to))
	level, option := unix.IPPROTO_IP, unix.IP_MTU
	if to.Is6() {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}
	err = testbed.Await(ctx, "an error from the network", func(context.Context) (bool, error) {
		_, err := unix.Write(fd, payload)
		if errors.Is(err, unix.ECONNREFUSED) { // the port is closed, as expected
			err = nil
		}
		if !errors.Is(err, unix.EMSGSIZE) {
			return false, err
		}
		reported, err = unix.GetsockoptInt(fd, level, option)
		return true, err
	})
	return reported, err
}

// sendUnfragmented sends UDP packets of size bytes, IP header included, with DF set until one arrives.
func sendUnfragmented(ctx context.Context, from, to testbed.Station, at netip.Addr, size int) error {
	var rx *net.UDPConn
	if err := to.Do(func() (err error) {
		rx, err = net.ListenUDP("udp", &net.UDPAddr{IP: at.AsSlice()})
		return err
	}); err != nil {
		return err
	}
	defer rx.Close()
	port := netip.AddrPortFrom(at, uint16(rx.LocalAddr().(*net.UDPAddr).Port))
	fd, err := dialDF(from, at)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, sockaddr(port)); err != nil {
		return err
	}
	sent, got := make([]byte, size-udpHeaders(at)), make([]byte, size)
	return testbed.Await(ctx, fmt.Sprintf("a packet of %d bytes from %s", size, from.Name()), func(context.Context) (bool, error) {
		if _, err := unix.Write(fd, sent); err != nil && !errors.Is(err, unix.EMSGSIZE) {
			return false, err
		}
		if err := rx.SetReadDeadline(time.Now().Add(200 * time.Millisecond)); err != nil {
			return false, err
		}
		n, err := rx.Read(got)
		return err == nil && n == len(sent), nil
	})
}

// udpHeaders is the length of the headers before the payload.
func udpHeaders(a netip.Addr) int {
	if a.Is6() {
		return 40 + 8
	}
	return 20 + 8
}

// sockaddr converts a to a socket address.
func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
	}
	return &unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()}
}

func domain(a netip.Addr) int {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// dialDF makes a UDP socket whose packets have DF set, connected to the discard port of an address.
func dialDF(from load.Namespace, to netip.Addr) (fd int, err error) {
	err = from.Do(func() error {
		fd, err = unix.Socket(domain(to), unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open a UDP socket: %w", err)
		}
		level, option := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
		if to.Is6() {
			level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
		}
		err := unix.SetsockoptInt(fd, level, option, unix.IP_PMTUDISC_DO) // the IPv6 constant is the same number
		if err == nil {
			err = unix.Connect(fd, sockaddr(netip.AddrPortFrom(to, 9)))
		}
		if err != nil {
			unix.Close(fd)
			return fmt.Errorf("connect a UDP socket to %v: %w", to, err)
		}
		return nil
	})
	return fd, err
}
