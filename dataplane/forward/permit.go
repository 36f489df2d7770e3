package forward

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// permits holds an isolated network's permits by station. It is immutable: updates replace it.
type permits struct {
	by map[addr.MAC]addr.Permit
	// floating is the union of all permitted addresses. Their current holder is not registered, so ARP and ND requests
	// for them are flooded.
	floating []netip.Prefix
}

// SetPermit replaces the permit of station mac. Calls must not be concurrent.
func (n *Network) SetPermit(mac addr.MAC, p addr.Permit) {
	if n.PermitOf(mac).Equal(p) {
		return
	}
	next := &permits{by: map[addr.MAC]addr.Permit{}}
	if old := n.permits.Load(); old != nil {
		next.by = maps.Clone(old.by)
	}
	next.by[mac] = p
	if p.IsZero() {
		delete(next.by, mac)
	}
	for _, p := range next.by {
		next.floating = append(next.floating, p.Addresses...)
	}
	slices.SortFunc(next.floating, netip.Prefix.Compare)
	next.floating = slices.Compact(next.floating)
	n.permits.Store(next)
	n.changed()
}

// PermitOf returns the permit of station mac.
func (n *Network) PermitOf(mac addr.MAC) addr.Permit {
	if all := n.permits.Load(); all != nil {
		return all.by[mac]
	}
	return addr.Permit{}
}

// Permits yields the stations that have a permit.
func (n *Network) Permits() iter.Seq2[addr.MAC, addr.Permit] {
	return maps.All(cmp.Or(n.permits.Load(), &permits{}).by)
}

// permitted reports whether station mac may use the unregistered address ip.
func (n *Network) permitted(mac addr.MAC, ip netip.Addr) bool {
	p := n.PermitOf(mac)
	return !p.IsZero() && !ip.Is4In6() &&
		(contain(p.Addresses, ip) || p.Router && ip.IsGlobalUnicast() && !contain(n.Subnets, ip))
}

// floats reports whether any station's permit lists ip.
func (n *Network) floats(ip netip.Addr) bool {
	all := n.permits.Load()
	return all != nil && contain(all.floating, ip)
}

func contain(list []netip.Prefix, ip netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(ip) })
}
