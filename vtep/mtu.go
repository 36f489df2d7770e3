package vtep

import (
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/underlay"
)

var mtuFailed = &health.Check{Level: slog.LevelWarn, Message: "cannot adjust the MTU of a network to its underlay; large frames may be dropped"}

// applyMTU derives a network's MTU and GSO size from the current paths, and sets them on the TAP, the bridge and the containers.
func (v *VTEP) applyMTU(n *network) error {
	m, err := v.peers.MTU(n.cfg.Name)
	if err != nil {
		return err
	}
	if n.mtuCap != 0 {
		m = min(m, n.mtuCap)
	}
	old, gso := n.fwd.MTU(), v.gsoMaxSize(n, m)
	if m == old && gso == n.gso {
		return nil
	}
	if err := n.in(func() error { return link.SetMTU(n.cfg.Device, int(m)) }); err != nil {
		return err
	}
	if old != 0 && !old.CarriesIPv6() && m.CarriesIPv6() {
		// The kernel disabled IPv6 on the device at the low MTU. It enables it again, but without the addresses.
		if err := n.assignAddresses("", m); err != nil {
			return err
		}
	}
	n.fwd.SetMTU(m)
	if n.gso = gso; gso != 0 {
		if err := n.in(func() error { return link.SetGSOMaxSize(n.cfg.Device, gso) }); err != nil {
			v.features.missing(FeatureGSOMaxSize, err)
			n.gso = 0
		}
	}
	if n.sandbox != nil && old != 0 {
		if err := n.sandbox.SetMTU(m, n.gso); err != nil {
			v.log.Warn("cannot set the MTU in a sandbox; will retry", "network", n.cfg.Name, "error", err)
		}
	}
	if m == old {
		return nil
	}
	if !m.CarriesIPv6() && slices.ContainsFunc(n.cfg.Addresses, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		v.log.Warn("the MTU is too small for IPv6, which will not work on this network; raise the MTU of the underlay",
			"network", n.cfg.Name, "mtu", m, "minimum", mtu.MinIPv6)
	}
	if old != 0 {
		v.log.Info("adjusted a network's MTU to its underlay", "network", n.cfg.Name, "mtu", m, "was", old)
	}
	return nil
}

// followMTU is applyMTU for peers.Table.Resize. After a failure the network keeps its MTU. v.change is held.
func (v *VTEP) followMTU(name string) (done bool) {
	var err error
	if n := v.names[name]; n != nil {
		err = v.applyMTU(n)
	}
	v.health.Set(mtuFailed, name, err, "network", name)
	return err == nil
}

// resize applies new path MTUs to the networks.
func (v *VTEP) resize() {
	v.change.Lock()
	defer v.change.Unlock()
	v.peers.Resize(v.followMTU)
}

// gsoMaxSize returns the gso_max_size for the interfaces of n at the MTU m, or 0 if it is not to be set.
func (v *VTEP) gsoMaxSize(n *network, m mtu.OverlayMTU) int {
	if p := n.tap.Load(); p == nil || !p.Offload.TSO || !v.features.on(FeatureGSOMaxSize) {
		return n.gso
	}
	size := gsoMaxSize(m, n.cfg.Sealed)
	if n.fast.Tables != nil { // the fast path is not limited to one send
		size = max(size, v.peers.OffloadSize())
	}
	return size
}

// gsoMaxSize returns the largest TCP superframe size that fits in one send after segmentation and encapsulation.
func gsoMaxSize(m mtu.OverlayMTU, sealed bool) int {
	const (
		maxSend = 65507
		// slack covers the kernel's reserve for lower-layer headers, plus a partial segment that the kernel rounds off.
		// A larger value would admit another whole segment of TCP over IPv6.
		slack = 512
		// IPv4 and TCP with timestamps: the smallest headers in common use.
		headers = 20 + 32
	)
	datagram := header.VXLANLen + header.EthernetLen + int(m)
	if sealed {
		datagram += mtu.SealLen
	}
	segments := min(underlay.MaxSegments, maxSend/datagram)
	return min(65536, segments*(int(m)-headers)+slack)
}
