package pathmtu

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/dataplane/probe"
)

// Search bounds, in bytes of the outer IP packet (RFC 8899, section 5.1.2).
const (
	base    = 1280 // BASE_PLPMTU, which nearly every path carries
	minIPv4 = 576  // every IPv4 host can receive this (RFC 791, section 3.1)
	minIPv6 = 1280 // every link carries this (RFC 8200, section 5)
)

// commonSizes are probed first, in ascending order. They are typical MTUs of tunnels, access networks and cloud jumbo
// frames.
var commonSizes = [...]int{1400, 1420, 1450, 1460, 1480, 1492, 1500, 8500, 8896, 9000}

// Limits for one round. More probes need fewer rounds, but make a larger burst.
const (
	roundBytes = 24000
	roundMax   = 16
	roundMin   = 4
)

// limits are the sizes of one path, in bytes of the outer IP packet: small <= min <= base <= ceil, unless the
// route carries less than that.
type limits struct {
	small int // an unpadded probe, and an acknowledgement
	min   int // lower search bound
	base  int // tried first
	ceil  int // upper search bound, from the route MTU
}

// headersLen is the length of the outer IP and UDP headers.
func headersLen(remote netip.Addr) int {
	const any = 1500
	return any - mtu.MaxFrame(any, mtu.FamilyOf(remote)) - header.VXLANLen
}

func limitsOf(remote netip.Addr, route mtu.UnderlayMTU) limits {
	headers := headersLen(remote)
	l := limits{small: headers + probe.Len, min: minIPv4, ceil: min(int(route), headers+probe.MaxLen, 65535)}
	if mtu.FamilyOf(remote) == mtu.IPv6 {
		l.min = minIPv6
	}
	l.ceil = max(l.ceil, l.small)
	l.min = min(l.min, l.ceil)
	l.base = max(min(base, l.ceil), l.min)
	return l
}

// appendSpread appends sizes strictly between floor and bound. If they do not all fit in a round, it takes the common
// sizes and then splits the widest gaps.
func appendSpread(dst []int, floor, bound int) []int {
	room := min(max(roundBytes/bound, roundMin), roundMax)
	start := len(dst)
	if bound-floor-1 <= room {
		for size := floor + 1; size < bound; size++ {
			dst = append(dst, size)
		}
		return dst
	}
	for _, size := range commonSizes {
		if floor < size && size < bound && len(dst)-start < room {
			dst = append(dst, size)
		}
	}
	for len(dst)-start < room {
		at, size := widestGap(dst[start:], floor, bound)
		dst = slices.Insert(dst, start+at, size)
	}
	return dst
}

// widestGap returns the insertion index and the midpoint of the widest gap between floor, the ascending sizes, and
// bound.
func widestGap(sizes []int, floor, bound int) (at, middle int) {
	widest, low := 0, floor
	for i := range len(sizes) + 1 {
		high := bound
		if i < len(sizes) {
			high = sizes[i]
		}
		if high-low > widest {
			widest, at, middle = high-low, i, low+(high-low)/2
		}
		low = high
	}
	return at, middle
}
