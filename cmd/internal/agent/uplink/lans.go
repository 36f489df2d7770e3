package uplink

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// LANs returns the subnets of the allowed underlay in which a broadcast may reach other nodes, by interface.
func (t *Tracker) LANs() map[string][]netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	return lans(t.devices, t.record, t.scope)
}

// lans returns one address of this host in each subnet. If all interfaces are allowed, it keeps to the recorded ones, because the
// others include the bridges of containers.
func lans(devices []*device, r *record, s *route.Scope) map[string][]netip.Prefix {
	all := map[string][]netip.Prefix{}
	for _, d := range devices {
		recorded := r != nil && slices.ContainsFunc(r.Links, func(l link) bool { return l.Name == d.Name })
		if !d.carries() || d.Tunnel || s == nil && !recorded {
			continue
		}
		for _, p := range d.Addresses {
			if s.Allows(d.Name, p.Addr()) && !p.IsSingleIP() && !slices.ContainsFunc(all[d.Name], p.Overlaps) {
				all[d.Name] = append(all[d.Name], p)
			}
		}
	}
	return all
}
