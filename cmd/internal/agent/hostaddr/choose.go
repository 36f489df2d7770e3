package hostaddr

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// blockBits is the prefix length of a default subnet.
const blockBits = 24

// Pool is the range from which the managers allocate default subnets.
func Pool() netip.Prefix { return netip.MustParsePrefix("10.0.0.0/8") }

// ranges are searched in this order. The others serve hosts that have a route to all of Pool. They leave out
// 172.17.0.0 to 172.31.255.255 and 192.168.0.0/16, from which Docker takes its subnets.
func ranges() []netip.Prefix {
	return []netip.Prefix{Pool(), netip.MustParsePrefix("172.16.0.0/16"), netip.MustParsePrefix("100.64.0.0/10")}
}

// Choose returns the first /24 that overlaps with none of the prefixes in taken.
func Choose(taken []netip.Prefix) (netip.Prefix, bool) { return FirstFree(ranges(), blockBits, taken) }

// FirstFree returns the first prefix of a length in some IPv4 ranges that overlaps with none of the prefixes in taken.
func FirstFree(ranges []netip.Prefix, bits int, taken []netip.Prefix) (netip.Prefix, bool) {
	taken = slices.DeleteFunc(slices.Clone(taken), func(p netip.Prefix) bool { return !p.Addr().Is4() })
	slices.SortFunc(taken, func(a, b netip.Prefix) int { return a.Masked().Addr().Compare(b.Masked().Addr()) })
	for _, r := range ranges {
		block := netip.PrefixFrom(r.Addr(), bits)
		for _, p := range taken {
			if p.Overlaps(block) {
				block = blockAfter(p, bits)
			}
		}
		if bits >= r.Bits() && r.Contains(block.Addr()) {
			return block, true
		}
	}
	return netip.Prefix{}, false
}

// blockAfter returns the first prefix of a length behind p. It is invalid at the end of the address space.
func blockAfter(p netip.Prefix, bits int) netip.Prefix {
	covered := netip.PrefixFrom(p.Addr(), min(p.Bits(), bits))
	return netip.PrefixFrom(Last(covered).Next(), bits)
}

// Last returns the last address of an IPv4 prefix.
func Last(p netip.Prefix) netip.Addr {
	first := p.Addr().As4()
	hostMask := uint32(1)<<(32-p.Bits()) - 1
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(first[:])|hostMask)))
}
