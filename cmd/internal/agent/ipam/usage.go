package ipam

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// maxHostBits is the size of the largest subnet whose addresses the managers count. They draw those of larger ones at random.
const maxHostBits = 32

// Usage says how full one subnet is.
type Usage struct {
	Subnet      netip.Prefix
	First, Last netip.Addr // the managers assign addresses from this range
	// Size counts the addresses of the range, without the gateway. Free includes those that hosts release on demand.
	Size, Free uint64
	Allowed    uint64 // addresses that are not free only because endpoints may use them (--allow-address), or that are in blocks
	Gateways   uint64 // addresses of the hosts' gateway interfaces for egress
	Containers int    // the number of endpoints, without routed hosts
	// Blocks and FreeBlocks count the blocks for the hosts of a routed network. Both are 0 on other networks.
	Blocks, FreeBlocks uint64
}

// span is a range of offsets in a subnet, with both ends.
type span struct{ first, last uint64 }

// size returns how many offsets of within are in any of the spans.
func size(spans []span, within span) (n uint64) {
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.first, b.first) })
	next := within.first
	for _, s := range spans {
		if first, last := max(s.first, next), min(s.last, within.last); first <= last {
			n, next = n+last-first+1, last+1
		}
	}
	return n
}

// UsageOf returns the usage of those subnets of a network that can fill up. It follows the managers' rules in
// controlplane/state/ipam.go.
func UsageOf(n *statev1.Network, endpoints func() []*statev1.Endpoint) (out []Usage) {
	var all []*statev1.Endpoint
	for _, subnet := range convert.Prefixes(n.Subnets) {
		if subnet.Addr().BitLen()-subnet.Bits() <= maxHostBits {
			if all == nil {
				all = endpoints()
			}
			out = append(out, usageOf(n, subnet, all))
		}
	}
	return out
}

func usageOf(n *statev1.Network, subnet netip.Prefix, endpoints []*statev1.Endpoint) Usage {
	base, mask := subnet.Addr().As16(), uint64(1)<<(subnet.Addr().BitLen()-subnet.Bits())-1
	spanOf := func(p netip.Prefix) span {
		if p.Bits() <= subnet.Bits() {
			return span{0, mask}
		}
		b := p.Addr().As16()
		first := binary.BigEndian.Uint64(b[8:]) & mask
		return span{first, first + 1<<(p.Addr().BitLen()-p.Bits()) - 1}
	}
	at := func(offset uint64) netip.Addr {
		b := base
		binary.BigEndian.PutUint64(b[8:], binary.BigEndian.Uint64(b[8:])|offset)
		return netip.AddrFrom16(b).Unmap()
	}
	spans := func(prefixes []netip.Prefix) (out []span) {
		for _, p := range prefixes {
			if p.Overlaps(subnet) {
				out = append(out, spanOf(p))
			}
		}
		return out
	}
	pool := span{1, mask}
	if subnet.Addr().Is4() {
		pool.last-- // broadcast
	}
	if n.Docker != nil && n.Docker.Swarm == "" {
		pool.first = mask/2 + 1 // the lower half belongs to the engine that created the network
	}
	u := Usage{Subnet: subnet, First: at(pool.first), Last: at(pool.last)}
	taken := spans(convert.HostPrefixes(n.Gateways))
	u.Size = pool.last - pool.first + 1 - size(taken, pool)
	var allowed, blocks []span
	for _, e := range endpoints {
		own := spans(convert.Blocks(e))
		allowed, blocks = append(allowed, spans(convert.Prefixes(e.AllowAddresses))...), append(blocks, own...)
		switch {
		case e.Spare, e.Host && !convert.HasGateways(n):
			continue
		case e.Host:
			u.Gateways++
		case len(own) == 0:
			u.Containers++
		}
		taken = append(taken, spans(convert.HostPrefixes(e.Ips))...)
	}
	assigned, used := size(taken, pool), size(append(taken, allowed...), pool)
	u.Free, u.Allowed = pool.last-pool.first+1-used, used-assigned
	if len(blocks) > 0 {
		// `cni install` leaves the first block to other containers.
		length := blocks[0].last - blocks[0].first + 1
		u.Blocks = (mask+1)/length - 1
		u.FreeBlocks = (mask + 1 - length - size(blocks, span{length, mask})) / length
	}
	return u
}
