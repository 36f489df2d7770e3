package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/vtep"
)

// checkPort returns why a tunnel at these addresses could not use a UDP port. If the port is not free, only the VTEP knows
// whether it can be shared, so checkPort opens one and closes it again.
func (l *late) checkPort(addresses []netip.Addr, port uint16) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cur != nil && (len(l.cfg.Networks) > 0 || l.cur.Status().Port == port) {
		return l.onPort(port)
	}
	cfg := l.configFor(addresses, port)
	if !slices.ContainsFunc(cfg.Underlay.Addresses, func(a netip.Addr) bool { return !isFree(netip.AddrPortFrom(a, port)) }) {
		return nil
	}
	// The trial must leave nothing behind.
	cfg.Store, cfg.PathsFile, cfg.Log = nil, "", slog.New(slog.DiscardHandler)
	cfg.Disable = append(slices.Clone(cfg.Disable), vtep.FeaturePersistentForwarding)
	t, err := l.open(cfg)
	if host, ok := errors.AsType[*vtep.HostError](err); ok {
		return host.Err
	}
	if err != nil {
		return err
	}
	return t.Close()
}

// onPort returns an error unless the open tunnel has the port that a cluster uses. l.mu is held.
func (l *late) onPort(port uint16) error {
	if own := l.cfg.Underlay.Port; len(l.cfg.Networks) > 0 && own != port {
		return fmt.Errorf("the networks of the configuration file use UDP port %d, and a host has only one VXLAN port: "+
			"set underlay.port to %d here and at their peers, and restart overlayd", own, port)
	}
	return nil
}

// isFree reports whether this process can bind a UDP port. An address that is not available yet counts as free.
func isFree(a netip.AddrPort) bool {
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(a))
	if err != nil {
		return errors.Is(err, syscall.EADDRNOTAVAIL)
	}
	return c.Close() == nil
}

// exclusive returns port, or 0 if the port is bound by a kernel VXLAN socket that other devices can share.
func exclusive(port uint16) uint16 {
	devices, _ := vxlans.List() // without the list, nothing shows that the port is shared
	if slices.ContainsFunc(devices, func(d vxlans.Device) bool { return d.Port == port && d.Up && d.DefaultFlags() }) {
		return 0
	}
	return port
}

// foreignDevices returns the kernel VXLAN devices of other programs on a UDP port of this host.
func foreignDevices(port uint16, log *slog.Logger) []vxlans.Device {
	devices, err := vxlans.List()
	if err != nil {
		log.Warn("cannot find out which VNIs other programs use", "error", err)
	}
	return vxlans.Others(devices, port)
}

// foreignVNIs returns the VNIs of foreignDevices.
func foreignVNIs(port uint16, log *slog.Logger) (vnis []uint32) {
	for _, d := range foreignDevices(port, log) {
		vnis = append(vnis, d.VNI)
	}
	return vnis
}
