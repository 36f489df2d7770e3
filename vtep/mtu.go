package vtep

import (
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/underlay"
)

var mtuFailed = &health.Check{
	Level:   slog.LevelWarn,
	Message: "cannot adjust the MTU of a network to its underlay; large frames may be dropped",
}

// mtus sets the MTU and the GSO size of each network to what its paths carry. Callers hold VTEP.change.
type mtus struct {
	list     *networkList
	peers    *peers.Table
	features *features
	health   *health.Tracker
	log      *slog.Logger
}

// apply derives a network's MTU and GSO size from the current paths, and sets them on the TAP, the bridge and the containers.
func (s *mtus) apply(n *network) error {
	m, err := s.peers.MTU(n.cfg.Name)
	if err != nil {
		return err
	}
	if n.mtuCap != 0 {
		m = min(m, n.mtuCap)
	}
	old, gso := n.fwd.MTU(), s.gsoMaxSize(n, m)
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
	n.gso = gso
	if gso != 0 {
		if err := n.in(func() error { return link.SetGSOMaxSize(n.cfg.Device, gso) }); err != nil {
			s.features.missing(FeatureGSOMaxSize, err)
			n.gso = 0
		}
	}
	if n.sandbox != nil && old != 0 {
		if err := n.sandbox.SetMTU(m, n.gso); err != nil {
			s.log.Warn("cannot set the MTU in a sandbox; will retry", "network", n.cfg.Name, "error", err)
		}
	}
	if m == old {
		return nil
	}
	if !m.CarriesIPv6() && slices.ContainsFunc(n.cfg.Addresses, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		s.log.Warn("the MTU is too small for IPv6, which will not work on this network; raise the MTU of the underlay",
			"network", n.cfg.Name, "mtu", m, "minimum", mtu.MinIPv6)
	}
	if old != 0 {
		s.log.Info("adjusted a network's MTU to its underlay", "network", n.cfg.Name, "mtu", m, "was", old)
	}
	return nil
}

// follow is apply for peers.Table.Resize. After a failure the network keeps its MTU.
func (s *mtus) follow(name string) (done bool) {
	var err error
	if n := s.list.get(name); n != nil {
		err = s.apply(n)
	}
	s.health.Set(mtuFailed, name, err, "network", name)
	return err == nil
}

// gsoMaxSize returns the gso_max_size for the interfaces of n at the MTU m, or 0 if it is not to be set.
func (s *mtus) gsoMaxSize(n *network, m mtu.OverlayMTU) int {
	if p := n.tap.Load(); p == nil || !p.Offload.TSO || !s.features.on(FeatureGSOMaxSize) {
		return n.gso
	}
	size := gsoMaxSize(m, n.cfg.Sealed)
	if n.fast.Tables != nil { // the fast path is not limited to one send
		size = max(size, s.peers.OffloadSize())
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
