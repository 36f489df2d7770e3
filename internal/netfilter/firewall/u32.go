package firewall

// The layout of struct xt_u32 (include/uapi/linux/netfilter/xt_u32.h). A test has locations, ranges, and the numbers of both.
const (
	u32Max      = 11 // tests, and locations and ranges of each
	u32ItemLen  = 8
	u32RangesAt = u32Max * u32ItemLen
	u32CountsAt = 2 * u32RangesAt
	u32TestLen  = u32CountsAt + 4
)

// The operators of a location.
const (
	u32And = iota
	u32Left
	u32Right
	u32At
)

// u32Match evaluates the match u32.
func (i info) u32Match(e *evaluation) truth {
	const countAt = u32Max * u32TestLen
	is := yes
	for n := range min(u32Max, int(i.u8(countAt))) {
		is = min(is, info(i.bytes(n*u32TestLen, u32TestLen)).u32Test(e))
	}
	return is.unless(i.u8(countAt+1) != 0)
}

func (test info) u32Test(e *evaluation) truth {
	const maxOffset = 1 << 16
	var bits, known uint32
	var base int
	packet := e.Packet.whole()
	load := func(offset uint32) {
		at := base + int(min(offset, maxOffset))
		e.depends |= readsUpTo(at + 4 - e.Packet.ipHeaderLen())
		for _, o := range packet.slice(at, 4) {
			bits, known = bits<<8|uint32(o.bits), known<<8|uint32(o.known)
		}
	}
	load(test.u32(0))
	for k := 1; k < min(u32Max, int(test.u8(u32CountsAt))); k++ {
		switch n := test.u32(k * u32ItemLen); test.u8(k*u32ItemLen + 4) {
		case u32And:
			bits, known = bits&n, known|^n
		case u32Left:
			bits, known = bits<<n, ^(^known << n)
		case u32Right:
			bits, known = bits>>n, ^(^known >> n)
		case u32At:
			if ^known != 0 {
				e.depends |= OnPacket
				return unknown
			}
			base += int(min(bits, maxOffset))
			load(n)
		}
	}
	is := no
	for k := range min(u32Max, int(test.u8(u32CountsAt+1))) {
		first, last := test.u32(u32RangesAt+k*u32ItemLen), test.u32(u32RangesAt+k*u32ItemLen+4)
		switch low, high := bits, bits|^known; {
		case first <= low && high <= last:
			return yes
		case first <= high && low <= last:
			is = unknown
		}
	}
	return is
}
