package inject

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/safchain/ethtool"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/header"
)

// The ethtool feature names for tunnel segmentation, without and with an outer UDP checksum.
const (
	featureTunnel     = "tx-udp_tnl-segmentation"
	featureTunnelCsum = "tx-udp_tnl-csum-segmentation"
)

// Survey looks up the egress device for VXLAN datagrams. It caches results, so create a new one after a change. It
// belongs to one goroutine.
type Survey struct {
	Port uint16 // VXLAN port of the peers; 0 = 4789

	tool    *ethtool.Ethtool
	devices map[int]*surveyed
	policy  map[int][]netlink.XfrmPolicy // of IPsec, by family
}

// Way describes the egress device for a peer.
type Way struct {
	Device    string // name of the underlay device, as far as it is known
	Index     int    // of its interface
	MaxPacket int    // the longest packet, with its Ethernet header, that it takes in one piece
	Tunnels   bool   // it segments tunnelled packets that have no outer checksum
}

// surveyed caches the properties of one device.
type surveyed struct {
	way      Way
	features map[string]bool
	err      error // why it cannot send unsegmented superframes
}

// NewSurvey creates a Survey, to be closed after use.
func NewSurvey() (*Survey, error) {
	t, err := ethtool.NewEthtool()
	if err != nil {
		return nil, fmt.Errorf("opening a socket to ask devices for their features: %w", err)
	}
	return &Survey{tool: t, devices: map[int]*surveyed{}, policy: map[int][]netlink.XfrmPolicy{}}, nil
}

// Close closes the ethtool socket.
func (s *Survey) Close() { s.tool.Close() }

// Segments returns an error unless the device of a result of Direct segments tunnelled packets, with outer checksums
// if checksum is set.
func (s *Survey) Segments(way Way, checksum bool) error {
	lacks := featureTunnel
	if way.Tunnels {
		if !checksum || s.device(way.Index).features[featureTunnelCsum] {
			return nil
		}
		lacks = featureTunnelCsum
	}
	return fmt.Errorf("%s does not segment tunnelled packets (%s is off, or the kernel does it)", way.Device, lacks)
}

// Direct returns how datagrams from local to peer leave. The error says why only a socket can send them: the device
// is not Ethernet, or the route depends on more than the addresses.
func (s *Survey) Direct(local, peer netip.Addr) (Way, error) {
	way, _, err := s.NextHop(local, peer)
	return way, err
}

// NextHop is Direct, and also returns the gateway, or the peer if that is on-link. The zero Addr means that each packet
// needs a route lookup.
func (s *Survey) NextHop(local, peer netip.Addr) (Way, netip.Addr, error) {
	r, routeErr := route(local, peer, s.port())
	if r.device == 0 {
		return Way{}, netip.Addr{}, routeErr
	}
	d := s.device(r.device)
	if err := cmp.Or(routeErr, d.err); err != nil {
		return d.way, netip.Addr{}, err
	}
	return d.way, r.neighbor(peer), s.protected(local, peer)
}

func (s *Survey) port() uint16 { return cmp.Or(s.Port, header.VXLANPort) }

// device returns the properties of a device, from the cache if possible.
func (s *Survey) device(index int) *surveyed {
	if d := s.devices[index]; d != nil {
		return d
	}
	d := new(surveyed)
	s.devices[index] = d
	l, err := netlink.LinkByIndex(index)
	if err != nil {
		d.err = fmt.Errorf("looking up the device with index %d: %w", index, err)
		return d
	}
	d.way = Way{Device: l.Attrs().Name, Index: index, MaxPacket: maxPacket}
	for _, size := range []uint32{l.Attrs().GSOMaxSize, l.Attrs().GSOIPv4MaxSize} {
		if size > 0 { // older kernels have one for both families, or none
			d.way.MaxPacket = min(d.way.MaxPacket, int(size)-1)
		}
	}
	if l.Attrs().EncapType != "ether" {
		d.err = fmt.Errorf("%s is not Ethernet", d.way.Device)
		return d
	}
	if d.features, err = s.tool.Features(d.way.Device); err != nil {
		d.err = fmt.Errorf("asking %s for its features: %w", d.way.Device, err)
	}
	d.features = segmenting(l, d.features, s.tool)
	d.way.Tunnels = d.features[featureTunnel]
	return d
}

// segmenting returns the segmentation features that a device's hardware supports. Bridges, bonds and teams advertise
// tunnel segmentation regardless of their ports. The kernel then segments in software, which is slower than in
// overlayd.
func segmenting(l netlink.Link, features map[string]bool, tool *ethtool.Ethtool) map[string]bool {
	switch l.Type() {
	default:
		return features
	case "bridge":
		return nil
	case "bond", "team":
	}
	all, err := netlink.LinkList()
	if err != nil {
		return nil
	}
	out := map[string]bool{featureTunnel: true, featureTunnelCsum: true}
	ports := 0
	for _, p := range all {
		if p.Attrs().MasterIndex != l.Attrs().Index {
			continue
		}
		ports++
		has, err := tool.Features(p.Attrs().Name)
		for f := range out {
			out[f] = out[f] && err == nil && has[f]
		}
	}
	if ports == 0 {
		return nil
	}
	return out
}
