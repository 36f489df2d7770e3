package pairs

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/fastpath"
)

const (
	// sweepEvery is how often what the kernel has forwarded is counted and every pair decided on anew; besides, after every
	// change.
	sweepEvery = time.Second
	// settleEvery is how often gates are looked at while one is closed.
	settleEvery = 250 * time.Millisecond
	// changePause is how long further changes are waited for, so that a thousand of them are one.
	changePause = 2 * time.Millisecond
	// pairIdle is how long a pair without packets is kept.
	pairIdle = 60 * time.Second
	// nominees is how many pairs wait to be decided on. What finds no place is nominated again by its next packets.
	nominees = 256
)

// Config connects a Forwarder with its VTEP.
type Config struct {
	Port     uint16 // of VXLAN
	Tables   *forward.Tables
	Now      func() int64   // the clock of the packet path, in nanoseconds
	Received *atomic.Uint64 // counts the datagrams that arrive
	GRO      bool           // join bulk TCP that arrives from devices with GRO
	Log      *slog.Logger
}

// Forwarder keeps the entries of the fast path in line with the forwarding tables.
type Forwarder struct {
	cfg       Config
	table     *fastpath.Table
	nominated chan nominee
	changed   loop.Signal // the tables have changed
	stale     atomic.Bool // they have changed since pairs were last decided on

	underlayHooks map[int]*fastpath.Hook          // programs on underlay devices, by index
	routes        atomic.Pointer[[]*fastpath.Way] // see SetRoutes
	gro           gro

	mu       sync.Mutex
	taps     map[uint32]*Network           // those whose TAP has a program, by its number
	byTables map[*forward.Network]*Network // the same
	leave    map[fastpath.LeaveKey]*entry
	arrive   map[fastpath.ArriveKey]*entry
	freed    []fastpath.Slot  // of entries that are gone since the last count
	macs     map[addr.MAC]int // of the stations of all entries: how many entries each has
	ports    map[portOf]*port

	opening  sync.Mutex   // held by whoever opens and closes ports, before mu
	watchers atomic.Int32 // who want to see at the ports what arrives
}

// Open returns a Forwarder without entries. The error says why this kernel or process has no fast path.
func Open(cfg Config) (*Forwarder, error) {
	t, err := fastpath.Open(cfg.Port)
	if err != nil {
		return nil, err
	}
	p := &Forwarder{
		cfg: cfg, table: t,
		nominated: make(chan nominee, nominees), changed: loop.NewSignal(),
		underlayHooks: map[int]*fastpath.Hook{},
		taps:          map[uint32]*Network{}, byTables: map[*forward.Network]*Network{},
		leave: map[fastpath.LeaveKey]*entry{}, arrive: map[fastpath.ArriveKey]*entry{},
		macs: map[addr.MAC]int{}, ports: map[portOf]*port{},
	}
	p.routes.Store(new([]*fastpath.Way))
	cfg.Tables.OnChange(p.Changed)
	return p, nil
}

// Close ends the fast path. No worker may be running, and no network be attached.
func (p *Forwarder) Close() error {
	if p == nil {
		return nil
	}
	var errs []error
	for _, h := range p.underlayHooks {
		errs = append(errs, h.Close())
	}
	p.gro.mu.Lock()
	defer p.gro.mu.Unlock()
	return errors.Join(append(errs, p.gro.close(), p.table.Close())...)
}

// Changed says that the tables have changed. It never blocks.
func (p *Forwarder) Changed() {
	p.stale.Store(true)
	p.changed.Notify()
}

// CatchUp decides now, where changes must not wait for more of them: until then the kernel goes on as before, and a packet that
// no longer fits its path would vanish uncounted.
func (p *Forwarder) CatchUp() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stale.Load() {
		p.decide(time.Now())
	}
}

// WatchTables makes changes of the tables of n reach the fast path.
func (p *Forwarder) WatchTables(n *Network) {
	if p == nil {
		return
	}
	n.Tables.Changed, n.Tables.FDB.Changed, n.Tables.Neighbors.Changed = p.Changed, p.Changed, p.Changed
	n.Tables.FDB.QuietMoves = true // workers call Moved
}

// Run decides on pairs until ctx ends. While there are any, it tells report about once a second whether packets reach
// userspace that the programs should have seen: see Ahead.
func (p *Forwarder) Run(ctx context.Context, report func(missed bool)) {
	due := time.Now().Add(sweepEvery) // whatever else there is to do meanwhile
	for {
		var tick <-chan time.Time
		if p.any() {
			tick = time.After(time.Until(due))
		}
		select {
		case <-ctx.Done():
			return
		case n := <-p.nominated:
			if at, closed := p.portFor(&n); closed {
				p.openPort(at)
			}
			p.admit(&n, time.Now())
		case <-p.changed:
			if p.any() && loop.Sleep(ctx, changePause) {
				p.tendPorts(false)
				p.CatchUp()
			}
		case <-tick:
			due = time.Now().Add(sweepEvery)
			if p.table.Settle() {
				due = time.Now().Add(settleEvery)
			}
			report(p.missed())
			p.tendPorts(true)
			p.sweep(time.Now())
		}
	}
}

func (p *Forwarder) any() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.leave)+len(p.arrive)+len(p.freed) > 0
}
