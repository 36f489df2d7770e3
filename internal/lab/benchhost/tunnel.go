//go:build linux

package benchhost

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Kind is a kind of tunnel that the kernel implements.
type Kind string

// The kinds.
const (
	VXLAN     Kind = "VXLAN"
	Geneve    Kind = "Geneve"
	GRE       Kind = "GRE"
	IPIP      Kind = "IPIP"
	WireGuard Kind = "WireGuard"
)

func (k Kind) carriesEthernet() bool { return k == VXLAN || k == Geneve }

// device is the name in the sandbox. The kernel itself puts gre0 into each namespace.
func (k Kind) device() string {
	if k == GRE {
		return "gre1"
	}
	return strings.ToLower(string(k)) + "0"
}

// Tunnel describes the tunnel of a Container.
type Tunnel struct {
	Kind          Kind // "" = VXLAN
	Local, Remote netip.Addr
	VNI           int // also the key of GRE, and a part of the DeviceName
	MTU           int
	Port          int // UDP, on both hosts
	// FewPorts limits the device to 256 source ports, so that new flows cannot fill a conntrack table.
	FewPorts bool
	// NoLearning makes VXLAN send to Remote only, whatever the source of the packets that arrive.
	NoLearning bool

	// GRE, IPIP and WireGuard carry IP packets. The container reaches Peer through Gateway, an unused address of its subnet.
	Peer, Gateway netip.Addr
	// The X25519 keys of WireGuard: this host's private one, and the other host's public one.
	PrivateKey, PeerKey []byte
}

// DeviceName is the name that a tunnel has in the host's namespace, for a moment after its creation.
func DeviceName(vni int) string { return fmt.Sprintf("bench%d", vni) }

func (t *Tunnel) String() string {
	if t.Kind == GRE || t.Kind == IPIP {
		return fmt.Sprintf("the %s device", t.Kind)
	}
	return fmt.Sprintf("a %s device on UDP port %d", t.Kind, t.Port)
}

// module returns the kernel module that implements the tunnel.
func (t *Tunnel) module() string {
	switch {
	case t.Kind == GRE && t.Remote.Is6():
		return "ip6_gre"
	case t.Kind == GRE:
		return "ip_gre"
	case t.Kind == IPIP && t.Remote.Is6():
		return "ip6_tunnel"
	}
	return strings.ToLower(string(t.Kind))
}

// link returns the device. Checksums and all other options have the kernel's defaults.
func (t *Tunnel) link() netlink.Link {
	const (
		ttl              = 64
		ignoreEncapLimit = 1 // IP6_TNL_F_IGN_ENCAP_LIMIT
	)
	attrs := netlink.LinkAttrs{Name: DeviceName(t.VNI), MTU: t.MTU}
	local, remote := t.Local.AsSlice(), t.Remote.AsSlice()
	var low, high int
	if t.FewPorts {
		low, high = 49152, 49152+256
	}
	switch {
	case t.Kind == Geneve:
		return &netlink.Geneve{LinkAttrs: attrs, ID: uint32(t.VNI), Remote: remote, Dport: uint16(t.Port), PortLow: low, PortHigh: high}
	case t.Kind == GRE: // the key keeps it apart from other tunnels between the hosts
		key := uint32(t.VNI)
		return &netlink.Gretun{LinkAttrs: attrs, Local: local, Remote: remote, IKey: key, OKey: key, Ttl: ttl, PMtuDisc: 1}
	case t.Kind == IPIP && t.Remote.Is6():
		return &netlink.Ip6tnl{LinkAttrs: attrs, Local: local, Remote: remote, Ttl: ttl, Proto: unix.IPPROTO_IPIP, Flags: ignoreEncapLimit}
	case t.Kind == IPIP:
		return &netlink.Iptun{LinkAttrs: attrs, Local: local, Remote: remote, Ttl: ttl, Proto: unix.IPPROTO_IPIP, PMtuDisc: 1}
	case t.Kind == WireGuard:
		return &netlink.Wireguard{LinkAttrs: attrs}
	}
	return &netlink.Vxlan{
		LinkAttrs: attrs, VxlanId: t.VNI, SrcAddr: local, Group: remote, Port: t.Port, Learning: !t.NoLearning,
		PortLow: low, PortHigh: high,
	}
}
