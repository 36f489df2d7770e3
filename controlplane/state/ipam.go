package state

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

const (
	// firstVNI is the lowest automatic VNI. Lower ones are reserved for manual configuration.
	firstVNI = 4096

	vniWidth   = 24 // bits
	blockWidth = 16 // bits: the /24 blocks of 10.0.0.0/8
	blockBits  = 24 // prefix length of a block

	// denseBits is the maximum number of host bits for sequential allocation. Larger subnets get pseudorandom addresses
	// from the seed, which defeats address scanning (RFC 7721, section 4.1).
	denseBits = 32

	// attempts limits the retries after a derived number collides. With a million of 2^33 numbers in use, the smallest
	// space, 64 collisions in a row are practically impossible.
	attempts = 64
)

// allocator tracks free VNIs, subnets and addresses. Each search starts after the last allocation. A freed value is
// therefore reused as late as possible, when all nodes have seen its release.
//
// A replica has a nil allocator, which ignores updates.
type allocator struct {
	vnis       *bitmap // VNIs in use
	nextVNI    uint32
	blocks     *bitmap // blocks that overlap a subnet or a node address
	nextSubnet uint32
	pools      map[uint64][]*pool // by network, one for each subnet
}

// pool tracks the addresses of one subnet as offsets from its first address.
type pool struct {
	subnet subnet
	taken  *bitmap // nil if addresses are derived
	next   uint64
}

func newAllocator() *allocator {
	return &allocator{vnis: newBitmap(vniWidth), nextVNI: firstVNI, blocks: newBitmap(blockWidth), pools: map[uint64][]*pool{}}
}

func newPool(s subnet) *pool {
	if hostBits(s.prefix) > denseBits {
		return &pool{subnet: s}
	}
	p := &pool{subnet: s, taken: newBitmap(hostBits(s.prefix)), next: 1}
	if s.gateway.IsValid() {
		p.taken.add(p.offset(s.gateway))
	}
	return p
}

// mask has the host bits of the subnet set, at most 64.
func (p *pool) mask() uint64 { return 1<<hostBits(p.subnet.prefix) - 1 }

// middle returns the first offset of the upper half.
func (p *pool) middle() uint64 { return p.mask()/2 + 1 }

// last returns the highest assignable offset, which excludes the IPv4 broadcast address.
func (p *pool) last() uint64 {
	if p.subnet.prefix.Addr().Is4() {
		return p.mask() - 1
	}
	return p.mask()
}

// offset returns the offset of a in a subnet with at most 64 host bits.
func (p *pool) offset(a netip.Addr) uint64 {
	if a.Is4() {
		return uint64(of4(a) - of4(p.subnet.prefix.Addr()))
	}
	b := a.As16()
	return binary.BigEndian.Uint64(b[8:]) & p.mask()
}

// at returns the address at offset n. For IPv6 the offset covers the low 64 bits.
func (p *pool) at(n uint64) netip.Addr {
	first := p.subnet.prefix.Addr()
	if first.Is4() {
		return number4(of4(first) + uint32(n))
	}
	b := first.As16()
	binary.BigEndian.PutUint64(b[8:], binary.BigEndian.Uint64(b[8:])|n)
	return netip.AddrFrom16(b)
}

// find returns a free address. A sequential pool searches from next and wraps around.
func (p *pool) find(c *content, network, next uint64, derive func(attempt int) uint64) (netip.Addr, bool) {
	seg := c.segments[network]
	if p.taken != nil {
		first := uint64(1)
		if seg.net.msg.Docker != nil {
			first = p.middle() // the engine that created the network assigns addresses from the start
		}
		n, ok := p.free(seg, max(next, first))
		if !ok {
			n, ok = p.free(seg, first)
		}
		return p.at(n), ok
	}
	for i := range attempts {
		a := p.at(derive(i) & p.mask())
		if other, _ := seg.allowedTo(&endpoint{}, a); other == nil && p.subnet.reserved(a) == "" && c.withIP(network, a) == nil {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// free returns the first offset from n on that is neither assigned nor in an endpoint's allowed addresses.
func (p *pool) free(seg *segment, n uint64) (uint64, bool) {
	for {
		found, ok := p.taken.missing(n)
		if !ok || found > p.last() {
			return 0, false
		}
		other, held := seg.allowedTo(&endpoint{}, p.at(found))
		if other == nil {
			return found, true
		}
		if held.Bits() <= p.subnet.prefix.Bits() {
			return 0, false
		}
		n = p.offset(held.Addr()) + 1<<hostBits(held) // skip the allowed prefix
	}
}

// nextFree returns a free number between first and last. It searches from next and wraps around.
func nextFree(taken *bitmap, next, first, last uint64) (uint64, bool) {
	if n, ok := taken.missing(max(next, first)); ok && n <= last {
		return n, true
	}
	n, ok := taken.missing(first)
	return n, ok && n <= last
}

// advance makes the next search start after a.
func (p *pool) advance(a netip.Addr) {
	if p.taken != nil {
		p.next = p.offset(a) + 1
	}
}

func (al *allocator) addNetwork(n *network) {
	if al == nil {
		return
	}
	for _, s := range n.subnets {
		al.pools[n.id] = append(al.pools[n.id], newPool(s))
	}
	al.vnis.add(uint64(n.msg.Vni))
}

func (al *allocator) dropNetwork(n *network) {
	if al == nil {
		return
	}
	delete(al.pools, n.id)
	al.vnis.remove(uint64(n.msg.Vni))
}

// note marks the addresses of e as used or free, depending on do.
func (al *allocator) note(e *endpoint, do func(*bitmap, uint64)) {
	if al == nil {
		return
	}
	for _, a := range e.ips() {
		for _, p := range al.pools[e.network] {
			if p.taken != nil && p.subnet.prefix.Contains(a) {
				do(p.taken, p.offset(a))
			}
		}
	}
}

// block is the /24 of 10.0.0.0/8 with this number.
func block(n uint64) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(n >> 8), byte(n)}), blockBits)
}

// noteSubnet recomputes whether each block that overlaps p is in use.
func (al *allocator) noteSubnet(c *content, p netip.Prefix) {
	if al == nil || !p.Addr().Is4() || p.Addr().As4()[0] != 10 || p.Bits() < 8 {
		return
	}
	first := uint64(of4(p.Addr()) >> 8 & 0xffff)
	count := uint64(1) << max(blockBits-p.Bits(), 0)
	for n := first; n < first+count; n++ {
		_, subnet := c.anySubnetOver(block(n))
		_, node := c.nodeWithin(block(n))
		if subnet || node {
			al.blocks.add(n)
		} else {
			al.blocks.remove(n)
		}
	}
}

// noteAddr is noteSubnet for the address of a node.
func (al *allocator) noteAddr(c *content, a netip.Addr) {
	al.noteSubnet(c, netip.PrefixFrom(a, a.BitLen()))
}

// findVNI returns the next free VNI, wrapping around.
func (al *allocator) findVNI() (uint32, bool) {
	n, ok := nextFree(al.vnis, uint64(al.nextVNI), firstVNI, uint64(addr.MaxVNI))
	return uint32(n), ok
}

// findSubnet returns the next free block, wrapping around.
func (al *allocator) findSubnet() (uint32, netip.Prefix, bool) {
	n, ok := nextFree(al.blocks, uint64(al.nextSubnet), 0, 1<<blockWidth-1)
	return uint32(n), block(n), ok
}

// cursors returns the search positions as messages, with the pools sorted by network ID.
func (al *allocator) cursors() (*statev1.Cursors, []*statev1.Pool) {
	ids := slices.Sorted(maps.Keys(al.pools))
	pools := make([]*statev1.Pool, len(ids))
	for i, id := range ids {
		pools[i] = &statev1.Pool{Network: formatID(id)}
		for _, p := range al.pools[id] {
			pools[i].Next = append(pools[i].Next, p.next)
		}
	}
	return &statev1.Cursors{NextVni: al.nextVNI, NextSubnet: al.nextSubnet}, pools
}

// restoreCursors is the inverse of cursors, for the VNIs and subnets.
func (al *allocator) restoreCursors(m *statev1.Cursors) *refusal {
	if m.NextVni < firstVNI || m.NextVni > uint32(addr.MaxVNI)+1 {
		return invalid("next_vni", "%d is out of range", m.NextVni)
	}
	if m.NextSubnet > 1<<blockWidth {
		return invalid("next_subnet", "%d is out of range", m.NextSubnet)
	}
	al.nextVNI, al.nextSubnet = m.NextVni, m.NextSubnet
	return nil
}

// restorePool is the inverse of cursors, for one network.
func (al *allocator) restorePool(m *statev1.Pool) *refusal {
	id, bad := parseID("network", m.Network)
	if bad != nil {
		return bad
	}
	pools := al.pools[id]
	if len(pools) == 0 || len(pools) != len(m.Next) {
		return invalid("next", "there are %d for the %d subnets of network %s", len(m.Next), len(pools), m.Network)
	}
	for i, p := range pools {
		inRange := m.Next[i] == 0 // a pool without a bitmap has no cursor
		if p.taken != nil {
			inRange = m.Next[i] >= 1 && m.Next[i] <= p.last()+1
		}
		if !inRange {
			return invalid(element("next", i), "%d is out of range", m.Next[i])
		}
		p.next = m.Next[i]
	}
	return nil
}
