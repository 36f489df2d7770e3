package underlay

import (
	"net/netip"
	"slices"
)

// Source indices cover the sockets for plain datagrams first, and then those for encrypted datagrams.

// SendFrom is Send from the source with this index, modulo the number of sources.
func (e *Endpoint) SendFrom(source int, a netip.Addr, payload []byte) error {
	source %= len(e.sources) + len(e.sealed)
	if source < len(e.sources) {
		return e.sendFrom(e.sources[source], a, payload)
	}
	return e.sendFrom(e.sealed[source-len(e.sources)], a, payload)
}

// pools has the sockets by bucket.
type pools struct{ plain, sealed []int }

// Avoid moves the flows of some sources to the others. dead has a bit for each source. Avoid returns the source port of each
// bucket of plain datagrams.
func (d *Destination) Avoid(dead uint32) []uint16 {
	e := d.Endpoint
	if e == nil {
		return nil
	}
	d.pools = &pools{without(e.sources, dead), without(e.sealed, dead>>len(e.sources))}
	return without(e.ports, dead)
}

// without replaces the dead members of a pool, and leaves the others in their places. A pool that is all dead stays as it is.
func without[T any](pool []T, dead uint32) []T {
	var alive []T
	for i, x := range pool {
		if dead>>i&1 == 0 {
			alive = append(alive, x)
		}
	}
	out, moved := slices.Clone(pool), 0
	for i := range pool {
		if dead>>i&1 != 0 && len(alive) > 0 {
			out[i] = alive[moved%len(alive)]
			moved++
		}
	}
	return out
}
