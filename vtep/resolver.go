package vtep

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// The bridge of every sandbox has one of these addresses, the same on every host, and a container has a route there by its
// interface. So what serves containers on all hosts alike is reached on networks with a gateway and without. An address of IPv4 is
// enough for whoever has one.
const (
	resolver4 = "169.254.53.53"        // link-local (RFC 3927)
	resolver6 = "fd2b:7c19:e4a6::5353" // unique local (RFC 4193)
)

// dnsPort is that of DNS, for UDP and TCP.
const dnsPort = 53

// ResolverFor returns the address at which a container with these addresses finds the DNS server of its network.
func ResolverFor(addresses []netip.Prefix) netip.Addr {
	if len(addresses) > 0 && !slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return p.Addr().Unmap().Is4() }) {
		return netip.MustParseAddr(resolver6)
	}
	return netip.MustParseAddr(resolver4)
}

// IsResolver reports whether an address is one that ResolverFor returns.
func IsResolver(a netip.Addr) bool {
	return a == netip.MustParseAddr(resolver4) || a == netip.MustParseAddr(resolver6)
}

// services are the addresses that the bridge has for what serves containers, besides its gateways.
func (v *VTEP) services(n *network) []netip.Addr {
	if n.sandbox == nil || !v.features.on(FeatureDNS) {
		return nil
	}
	out := []netip.Addr{netip.MustParseAddr(resolver4)}
	for _, a := range n.attached {
		if r := ResolverFor(a.Addresses); !slices.Contains(out, r) {
			out = append(out, r)
		}
	}
	return out
}

// onLink are the addresses beyond its subnets that a container reaches by its interface.
func (v *VTEP) onLink(a *attachment) []netip.Addr {
	if !v.features.on(FeatureDNS) || a.Router {
		return nil
	}
	return []netip.Addr{ResolverFor(a.Addresses)}
}

// keepResolverRoute gives the remaining interfaces of a tool's container their routes to the DNS server now. The interface that
// is gone may have had the only one, and the next periodic check is a second or more away. v.change is held.
func keepResolverRoute(v *VTEP, gone *attachment) {
	if !gone.Handover {
		return // Attach has given each interface its route
	}
	for _, n := range v.networks {
		for _, a := range n.attached {
			if a.Handover && a.NetNS == gone.NetNS {
				v.updateContainer(n, a)
			}
		}
	}
}

// ListenDNS opens the port of DNS at all addresses of the bridge of a network with a sandbox, for UDP and TCP. Only its
// containers on this host get there. The sockets are the caller's to close, before the network is removed. The error wraps
// ErrNoNetwork, or ErrNoDNS.
func (v *VTEP) ListenDNS(network string) (net.PacketConn, net.Listener, error) {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.named(network)
	if err != nil {
		return nil, nil, err
	}
	if n.sandbox == nil || !v.features.on(FeatureDNS) {
		return nil, nil, ErrNoDNS
	}
	udp, tcp, err := n.sandbox.Listen(dnsPort)
	if err != nil {
		return nil, nil, fmt.Errorf("serve DNS on network %q: %w", network, err)
	}
	return udp, tcp, nil
}

// ErrNoDNS means that there is no DNS server on a network: it has no sandbox, or the operator has turned the feature off.
var ErrNoDNS = errors.New("this network has no DNS server")
