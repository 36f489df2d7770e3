package vtep

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/vtep/internal/inherit"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
)

// ResolverFor returns the address at which a container with these addresses finds the DNS server of its network.
func ResolverFor(addresses []netip.Prefix) netip.Addr { return sandbox.ResolverFor(addresses) }

// IsResolver reports whether an address is one that ResolverFor returns.
func IsResolver(a netip.Addr) bool { return slices.Contains(sandbox.Resolvers(), a) }

// ListenDNS listens on UDP and TCP port 53 on all addresses of a sandbox's bridge. Only the network's local containers
// can reach it. The caller must close the sockets before it removes the network. The error wraps ErrNoNetwork or
// ErrNoDNS.
func (v *VTEP) ListenDNS(network string) (net.PacketConn, net.Listener, error) {
	v.change.Lock()
	defer v.change.Unlock()
	n, err := v.list.named(network)
	if err != nil {
		return nil, nil, err
	}
	if n.sandbox == nil || !v.features.on(FeatureDNS) {
		return nil, nil, ErrNoDNS
	}
	udp, tcp, err := inherit.ListenDNS(v.cfg.Store, n.sandbox.Sandbox, n.cfg.VNI, v.log)
	if err != nil {
		return nil, nil, fmt.Errorf("serve DNS on network %q: %w", network, err)
	}
	return udp, tcp, nil
}

// ErrNoDNS means that there is no DNS server on a network: it has no sandbox, or the operator has turned the feature off.
var ErrNoDNS = errors.New("this network has no DNS server")
