package forward

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// permits are those of the stations of an isolated network. They are never changed, only replaced.
type permits struct {
	by map[addr.MAC]addr.Permit
	// floating are the addresses that some station is permitted, each once. Nobody registers who has them at the moment, so that
	// questions for them go to all.
	floating []netip.Prefix
}

// SetPermit states what the station mac may do besides using its own addresses, in place of what was said before. It is called
// by one goroutine at a time.
func (n *Network) SetPermit(mac addr.MAC, p addr.Permit) {
	if n.PermitOf(mac).Equal(p) {
		return
	}
	next := &permits{by: map[addr.MAC]addr.Permit{}}
	if old := n.permits.Load(); old != nil {
		next.by = maps.Clone(old.by)
	}
	if next.by[mac] = p; p.IsZero() {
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

// PermitOf returns what SetPermit said of the station mac.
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

// permitted reports whether the station mac may use ip, which is registered for nobody.
func (n *Network) permitted(mac addr.MAC, ip netip.Addr) bool {
	p := n.PermitOf(mac)
	return !p.IsZero() && !ip.Is4In6() &&
		(contain(p.Addresses, ip) || p.Router && ip.IsGlobalUnicast() && !contain(n.Subnets, ip))
}

// floats reports whether some station may have ip that is not registered for it.
func (n *Network) floats(ip netip.Addr) bool {
	all := n.permits.Load()
	return all != nil && contain(all.floating, ip)
}

func contain(list []netip.Prefix, ip netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(ip) })
}
