package pairs

import (
	"errors"
	"sync"

	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
)

// gro holds the device that coalesces incoming TCP segments, and its programs.
type gro struct {
	mu        sync.Mutex
	device    *link.GRODevice // nil until an underlay device has GRO
	hooks     []*fastpath.Hook
	underlays []int  // indices of the devices whose packets pass it
	dropped   uint64 // drops of this device at the last reading
	earlier   uint64 // drops of previous devices
	failed    bool   // the last attempt to make it failed
}

// followGRO redirects bulk TCP through the GRO device for the underlay devices that have GRO. It replaces a GRO device
// that was modified.
func (p *Forwarder) followGRO() {
	g := &p.gro
	g.mu.Lock()
	defer g.mu.Unlock()
	var want []int
	for index := range p.underlayHooks {
		if p.cfg.GRO && link.HasGRO(index) {
			want = append(want, index)
		}
	}
	var err error
	if g.device != nil && !g.device.Works() {
		p.cfg.Log.Warn("replacing the GRO device, which something else had changed")
		err = errors.Join(g.redirect(p.table, nil), g.close())
	}
	// Never retry: a failed attempt may create and remove a device, which triggers this function again.
	if g.device == nil && len(want) > 0 && !g.failed {
		err = errors.Join(err, g.open(p.table))
		g.failed = g.device == nil
	}
	if g.device != nil {
		err = errors.Join(err, g.redirect(p.table, want))
	}
	if err != nil {
		p.cfg.Log.Warn("cannot join arriving TCP segments; bulk TCP will be slower", "error", err)
	}
}

// redirect redirects exactly these underlay devices through the GRO device.
func (g *gro) redirect(t *fastpath.Table, underlays []int) (err error) {
	to := map[int]int{}
	for _, index := range g.underlays {
		to[index] = 0
	}
	for _, index := range underlays {
		to[index] = g.device.Outside
	}
	for index, device := range to {
		err = errors.Join(err, t.SetGRO(index, device))
	}
	g.underlays = underlays
	return err
}

func (g *gro) open(t *fastpath.Table) (err error) {
	g.device, err = link.OpenGRODevice(t.Cores())
	if err != nil {
		return err
	}
	add := func(h *fastpath.Hook, err error) error {
		if err == nil {
			g.hooks = append(g.hooks, h)
		}
		return err
	}
	err = errors.Join(add(t.AttachJoined(g.device.Outside)), g.device.Do(func() error { return add(fastpath.AttachTurn(g.device.Inside)) }))
	if err != nil {
		return errors.Join(err, g.close())
	}
	return nil
}

func (g *gro) close() (err error) {
	if g.device == nil {
		return nil
	}
	g.earlier, g.dropped = g.count(), 0
	err = g.device.Close()
	for _, h := range g.hooks {
		err = errors.Join(err, h.Close())
	}
	g.device, g.hooks = nil, nil
	return err
}

func (g *gro) count() uint64 {
	if g.device != nil {
		if n, err := g.device.Dropped(); err == nil {
			g.dropped = n
		}
	}
	return g.earlier + g.dropped
}

// Overflow returns how many arriving packets the GRO device has dropped.
func (p *Forwarder) Overflow() uint64 {
	if p == nil {
		return 0
	}
	p.gro.mu.Lock()
	defer p.gro.mu.Unlock()
	return p.gro.count()
}
