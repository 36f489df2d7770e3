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

// applyMTU gives a network the MTU that the paths carry now: its TAP and, by resize, the bridge and the containers.
func (v *VTEP) applyMTU(n *network) error {
	m, err := v.peers.MTU(n.cfg.Name)
	if err != nil {
		return err
	}
	if n.mtuCap != 0 {
		m = min(m, n.mtuCap)
	}
	old := n.fwd.MTU()
	if m == old {
		return nil
	}
	if err := n.in(func() error { return link.SetMTU(n.cfg.Device, int(m)) }); err != nil {
		return err
	}
	if old != 0 && !old.CarriesIPv6() && m.CarriesIPv6() {
		// The kernel took IPv6 off the device, addresses and all, and brings back only the device.
		if err := n.giveAddresses("", m); err != nil {
			return err
		}
	}
	n.fwd.SetMTU(m)
	if size := v.gsoMaxSize(n); size != 0 {
		if err := n.in(func() error { return link.SetGSOMaxSize(n.cfg.Device, size) }); err != nil {
			v.features.missing(FeatureGSOMaxSize, err)
		}
	}
	if n.sandbox != nil && old != 0 {
		if err := n.sandbox.SetMTU(m, v.gsoMaxSize(n)); err != nil {
			v.log.Warn("cannot set the MTU in a sandbox; will retry", "network", n.cfg.Name, "error", err)
		}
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

// gsoMaxSize returns the gso_max_size of the interfaces of n, or 0 if that is to stay as it is.
func (v *VTEP) gsoMaxSize(n *network) int {
	if p := n.tap.Load(); p == nil || !p.Offload.TSO || !v.features.on(FeatureGSOMaxSize) {
		return 0
	}
	return gsoMaxSize(n.fwd.MTU(), n.cfg.Sealed)
}

// gsoMaxSize returns the size of TCP superframes for which one superframe, cut and wrapped, fills one send
// and does not spill into a second one.
func gsoMaxSize(m mtu.OverlayMTU, sealed bool) int {
	const (
		maxSend = 65507
		// What the kernel sets aside for headers of lower layers when it sizes a superframe, and a part of one
		// segment more, which it rounds away. More would be a whole segment of TCP over IPv6.
		slack = 512
		// IPv4 and TCP with timestamps: the headers that leave most room for payload in common use.
		headers = 20 + 32
	)
	datagram := header.VXLANLen + header.EthernetLen + int(m)
	if sealed {
		datagram += mtu.SealLen
	}
	segments := min(underlay.MaxSegments, maxSend/datagram)
	return min(65536, segments*(int(m)-headers)+slack)
}
