package pairs

import (
	"errors"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/fastpath"
)

// entry is an egress or ingress entry of the fast path.
type entry struct {
	network             *Network
	stations            forward.Pair
	slot                fastpath.Slot
	decision            decision
	frames, bytes, lost uint64 // counter values at the last reading
	used                time.Time
	missed              bool // of an arriving pair: see noteMissed
}

// decision is the forwarding decision for a pair.
type decision struct {
	fate   forward.Fate
	way    *fastpath.Way // egress only
	target fastpath.Target
}

func (r *decision) limit() fastpath.Limit {
	return fastpath.Limit{MaxFrame: r.fate.MaxFrame, MSS: r.fate.MSS}
}

// admit adds an entry for a nominated pair if it is eligible. sweep re-evaluates existing entries.
func (p *Forwarder) admit(n *nominee, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n.in {
		if p.arrive[n.arrive] == nil {
			admit(p, p.arrive, n.arrive, p.arrives, p.putArrive, now)
		} else {
			p.noteMissed(&n.arrive, now)
		}
		return
	}
	if p.leave[n.leave] == nil {
		admit(p, p.leave, n.leave, p.leaves, p.putLeave, now)
	}
}

// admit is the part of Forwarder.admit that both directions share.
func admit[K comparable](
	p *Forwarder, into map[K]*entry, k K, decide func(K) (*Network, decision, bool), put func(K, *entry) error, now time.Time,
) {
	n, r, ok := decide(k)
	if !ok {
		return
	}
	slot, err := p.table.NewSlot()
	if err != nil {
		return // the table is full until entries expire
	}
	e := &entry{network: n, slot: slot, decision: r, used: now}
	if err := put(k, e); err != nil {
		p.table.FreeSlot(slot)
		if !errors.Is(err, fastpath.ErrFull) {
			p.cfg.Log.Debug("cannot add a fast-path entry", "network", n.Tables.Name, "error", err)
		}
		return
	}
	into[k] = e
	n.pairs.Add(1)
	p.macs[e.stations.Src]++
	p.macs[e.stations.Dst]++
}

// Moved re-evaluates the entries of a station that has moved. When it returns, no packet goes to the old location.
func (p *Forwarder) Moved(s forward.Station) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.macs[s.MAC] == 0 {
		return
	}
	// Skip the other pairs, because a flapping MAC address moves with every frame.
	its := func(e *entry) bool { return e.stations.Src == s.MAC || e.stations.Dst == s.MAC }
	now := time.Now()
	sweep(p, p.leave, its, p.leaves, p.putLeave, p.table.UnsetLeave, p.countLeft, now)
	sweep(p, p.arrive, its, p.arrives, p.putArrive, p.table.UnsetArrive, p.countArrived, now)
}

func (p *Forwarder) putLeave(k fastpath.LeaveKey, e *entry) error {
	e.stations = k.Pair()
	return p.table.SetLeave(k, e.slot, e.decision.way, e.decision.limit())
}

func (p *Forwarder) putArrive(k fastpath.ArriveKey, e *entry) error {
	e.stations = k.Pair()
	return p.table.SetArrive(k, e.slot, e.decision.target, e.decision.limit())
}

// leaves decides on packets from a TAP.
func (p *Forwarder) leaves(k fastpath.LeaveKey) (*Network, decision, bool) {
	n := p.taps[k.Outlet]
	if n == nil {
		return nil, decision{}, false
	}
	fate, ok := p.cfg.Tables.Leave(n.Tables, k.Pair())
	if !ok {
		return nil, decision{}, false
	}
	direct := p.directTo(fate.VTEP)
	if direct == nil {
		return nil, decision{}, false
	}
	way := *direct
	way.VNI, way.Port = n.Tables.VNI, p.portTo(n, k.Pair().Src)
	return n, decision{fate: fate, way: &way}, true
}

// directTo returns the fast-path route to a VTEP, or nil.
func (p *Forwarder) directTo(id fdb.VTEPID) *fastpath.Way {
	if routes := *p.routes.Load(); int(id) < len(routes) {
		return routes[id]
	}
	return nil
}

// arrives decides on packets from the underlay.
func (p *Forwarder) arrives(k fastpath.ArriveKey) (*Network, decision, bool) {
	stations := k.Pair()
	outer, _ := k.Addresses()
	fate, ok := p.cfg.Tables.Arrive(k.Network(), outer, stations)
	if !ok || p.directTo(fate.VTEP) == nil { // ingress must not bypass host policies either
		return nil, decision{}, false
	}
	n := p.byTables[fate.Net]
	// The host is the only station on a host TAP.
	if n == nil || n.Sandbox == nil && (stations.Dst != n.Tables.LocalMAC || n.Down.Load()) {
		return nil, decision{}, false
	}
	target := n.target
	if p.watchers.Load() == 0 {
		target.Port = p.portTo(n, stations.Dst)
	}
	return n, decision{fate: fate, target: target}, true
}

// sweep collects the counters, re-evaluates every pair, and removes ineligible and idle entries.
func (p *Forwarder) sweep(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.freed {
		p.table.FreeSlot(s)
	}
	p.freed = p.freed[:0]
	p.decide(now)
}

// decide is sweep without freeing counter slots. The mutex is held.
func (p *Forwarder) decide(now time.Time) {
	p.stale.Store(false)
	all := func(*entry) bool { return true }
	sweep(p, p.leave, all, p.leaves, p.putLeave, p.table.UnsetLeave, p.countLeft, now)
	sweep(p, p.arrive, all, p.arrives, p.putArrive, p.table.UnsetArrive, p.countArrived, now)
}

// sweep implements Forwarder.sweep for the selected entries of one direction.
func sweep[K comparable](p *Forwarder, all map[K]*entry, look func(*entry) bool, decide func(K) (*Network, decision, bool),
	put func(K, *entry) error, unset func(K) error, count func(*entry, time.Time), now time.Time) {
	for k, e := range all {
		if !look(e) {
			continue
		}
		count(e, now)
		n, r, ok := decide(k)
		if ok && n == e.network && now.Sub(e.used) < pairIdle {
			if r.same(&e.decision) {
				continue
			}
			old := e.decision
			e.decision = r
			if put(k, e) == nil {
				continue
			}
			e.decision = old
		}
		if err := unset(k); err != nil {
			p.cfg.Log.Error("cannot remove a fast-path entry; restart overlayd", "network", e.network.Tables.Name, "error", err)
			continue
		}
		// A running program may have counted since the last reading.
		count(e, now)
		delete(all, k)
		e.network.pairs.Add(-1)
		for _, mac := range []addr.MAC{e.stations.Src, e.stations.Dst} {
			p.macs[mac]--
			if p.macs[mac] == 0 {
				delete(p.macs, mac)
			}
		}
		p.freed = append(p.freed, e.slot)
	}
}

// same reports whether both make the same entry in the kernel.
func (r *decision) same(o *decision) bool {
	if r.fate != o.fate || r.target != o.target || (r.way == nil) != (o.way == nil) {
		return false
	}
	return r.way == nil || r.way.Same(o.way) && slices.Equal(r.way.Sources, o.way.Sources)
}
