package addr

import (
	"net/netip"
	"slices"
)

// Permit lists a station's exemptions from anti-spoofing on an isolated network.
type Permit struct {
	// Addresses are extra addresses that the station may use unless another station has registered them. Several
	// stations may be allowed the same floating address. The one that answers ARP or ND gets the traffic.
	Addresses []netip.Prefix
	// MACs are extra stations behind the same interface, such as a macvlan or a virtual machine in a container. They
	// may use Addresses, but no registered address.
	MACs []MAC
	// Router lets the station forward traffic: it may use any source address outside the network's subnets.
	Router bool
}

// IsZero reports whether nothing is permitted.
func (p Permit) IsZero() bool { return !p.Router && len(p.Addresses)+len(p.MACs) == 0 }

// Equal reports whether p and q have the same entries in the same order.
func (p Permit) Equal(q Permit) bool {
	return p.Router == q.Router && slices.Equal(p.Addresses, q.Addresses) && slices.Equal(p.MACs, q.MACs)
}
