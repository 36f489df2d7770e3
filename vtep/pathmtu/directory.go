package pathmtu

import (
	"net/netip"
	"slices"
	"sync/atomic"
)

// directory finds peers and their candidates by address.
type directory struct {
	byName   map[netip.Addr]*peer                // by the address that identifies them
	order    []*peer                             // sorted by that address
	byRemote map[netip.Addr][]*candidate         // the direct candidates without a port
	byPort   map[netip.AddrPort][]*candidate     // those with one
	remotes  atomic.Pointer[map[netip.Addr]bool] // the addresses of peers that are not on trial, for any goroutine
}

func newDirectory() *directory {
	return &directory{byRemote: make(map[netip.Addr][]*candidate), byPort: make(map[netip.AddrPort][]*candidate)}
}

// replace replaces the peers, and returns those that are gone. The caller calls index.
func (d *directory) replace(byName map[netip.Addr]*peer) (gone []*peer) {
	for _, p := range d.order {
		if byName[p.address] == nil {
			gone = append(gone, p)
		}
	}
	d.byName, d.order = byName, d.order[:0]
	for _, p := range byName {
		d.order = append(d.order, p)
	}
	slices.SortFunc(d.order, func(a, b *peer) int { return a.address.Compare(b.address) })
	return gone
}

// index rebuilds the address index after candidates have changed.
func (d *directory) index() {
	clear(d.byRemote)
	clear(d.byPort)
	for _, p := range d.order {
		for _, c := range p.candidates {
			switch at := netip.AddrPortFrom(c.remote, c.port); {
			case !c.directUDP():
			case c.port != 0:
				d.byPort[at] = append(d.byPort[at], c)
			default:
				d.byRemote[c.remote] = append(d.byRemote[c.remote], c)
			}
		}
	}
	remotes := make(map[netip.Addr]bool, len(d.byRemote))
	for a, known := range d.byRemote {
		if !onTrial(known) {
			remotes[a] = true
		}
	}
	for at, known := range d.byPort {
		if !onTrial(known) {
			remotes[at.Addr()] = true
		}
	}
	d.remotes.Store(&remotes)
}

// stranger reports whether an address belongs to no peer. Any goroutine may call it.
func (d *directory) stranger(remote netip.Addr) bool {
	known := d.remotes.Load()
	return known == nil || !(*known)[remote]
}

// candidatesOf returns the candidates by whose path a message has come.
func (d *directory) candidatesOf(in *received, throughNAT bool) []*candidate {
	if throughNAT {
		return d.byPort[netip.AddrPortFrom(in.from.Addr, in.from.Port)]
	}
	if !in.from.named() {
		return d.byRemote[in.from.Addr]
	}
	p := d.byName[in.Sender]
	if p == nil {
		return nil
	}
	for _, c := range p.candidates {
		if c.isSource(in.from) {
			return []*candidate{c}
		}
	}
	return nil
}

// portOf returns the number of the source port for a message.
func (d *directory) portOf(o *outgoing) int {
	if o.source != nil {
		return *o.source
	} else if known := d.byRemote[o.remote]; len(known) > 0 {
		return known[0].meter.port()
	}
	return 0
}
