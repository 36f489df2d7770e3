package pairs

import (
	"net/netip"

	"github.com/overlayd/overlayd/vtep/fastpath"
)

// SetRoutes sets the underlay addresses of this host, and how the kernel sends to each VTEP. routes is indexed by
// fdb.VTEPID, with nil for VTEPs that have no fast path. SetRoutes attaches a program to each device of these routes
// that has none, and returns the result of each attempt by the index of the device.
func (p *Forwarder) SetRoutes(locals []netip.Addr, routes []*fastpath.Way) map[int]error {
	p.routes.Store(&routes)
	defer p.Changed()
	if err := p.table.SetLocals(locals); err != nil {
		p.cfg.Log.Warn("fast path unavailable for a new underlay address", "error", err)
	}
	want := map[int]bool{}
	for _, w := range routes {
		if w != nil {
			want[w.Device] = true
		}
	}
	for index, h := range p.underlayHooks {
		if want[index] && h.Attached() {
			delete(want, index)
			continue
		}
		delete(p.underlayHooks, index)
		if err := h.Close(); err != nil {
			p.cfg.Log.Warn("cannot detach a BPF program from a device that leads to no peer", "device", index, "error", err)
		}
	}
	results := map[int]error{}
	for index := range want {
		h, err := p.table.AttachUnderlay(index)
		results[index] = err
		if err == nil {
			p.underlayHooks[index] = h
		}
	}
	p.followGRO()
	return results
}
