package balance

import (
	"cmp"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
)

// Strands reports whether flows that began under old may now be pinned to the wrong replica.
func (s *Services) Strands(old *Services) bool {
	if old == nil || old == s {
		return old == nil && len(s.Pools) > 0
	}
	for t, was := range old.Pools {
		now, ok := s.Pools[t]
		if !ok || now.ClientAddress != was.ClientAddress {
			return true
		}
		lostReplica := !includes(now.Backends, was.Backends) || !includes(now.Members, was.Members)
		if lostReplica {
			return true
		}
	}
	return len(s.Pools) > len(old.Pools)
}

// includes reports whether all has the elements of some, in the same order.
func includes(all, some []netip.Addr) bool {
	for _, a := range all {
		if len(some) > 0 && some[0] == a {
			some = some[1:]
		}
	}
	return len(some) == 0
}

// Stale selects the conntrack entries that pin a flow to the wrong replica, or to none. Without them the next packet is balanced
// again. An established TCP connection stays for as long as its replica exists, because another one would reset it.
func (s *Services) Stale(old *Services, isLocal func(netip.Addr) bool) func(ctflow.Flow) bool {
	old = cmp.Or(old, s)
	ingress, ingress6 := cmp.Or(s.Subnet, old.Subnet), cmp.Or(s.Subnet6, old.Subnet6)
	return func(f ctflow.Flow) bool {
		t, to := Target{Address: f.Original.Dst.Addr()}, f.Reply.Src.Addr()
		if ingress.IsValid() {
			t = Target{Protocol: f.Original.Protocol, Port: f.Original.Dst.Port(), IPv6: to.Is6()}
		}
		p, is := s.Pools[t]
		switch was, known := old.Pools[t]; {
		case !is && !known:
			return false
		case ingress.IsValid() && !ingress.Contains(to) && !ingress6.Contains(to):
			// The flow began before the port was published, or is for another host.
			return is && t.Protocol == unix.IPPROTO_UDP && isLocal(f.Original.Dst.Addr())
		case is && known && p.ClientAddress != was.ClientAddress && p.ClientAddress != (f.Reply.Dst.Addr() == f.Original.Src.Addr()):
			return true // it has the SNAT of the former setting
		case f.Original.Protocol == unix.IPPROTO_TCP && f.Replied:
			return is && !slices.Contains(p.Members, to) && slices.Contains(was.Members, to)
		}
		return !slices.Contains(p.Backends, to)
	}
}
