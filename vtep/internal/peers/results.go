package peers

import (
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// probeResults holds what the prober has found. The prober uses latest without the lock of the Table.
type probeResults struct {
	latest sync.Map               // the prober's latest pathmtu.Choice for each peer, until hold takes it
	byName map[netip.Addr]*probed // all that the prober knows
}

// probed is a peer or node that the prober knows.
type probed struct {
	choice    pathmtu.Choice  // the result in use; zero = none yet
	held      *pathmtu.Choice // a newer one that is held back
	heldUntil time.Time
	muteSince time.Time // since when it sends frames but answers no probes
	reported  bool      // noAnswer is set
}

// choice returns the result that is in use for a peer, if there is one.
func (r *probeResults) choice(name netip.Addr) (pathmtu.Choice, bool) {
	if p := r.byName[name]; p != nil {
		return p.choice, p.choice.Remote.IsValid()
	}
	return pathmtu.Choice{}, false
}

// setPeers keeps the results of these peers, and returns those of the others.
func (r *probeResults) setPeers(names []netip.Addr) (gone map[netip.Addr]*probed) {
	gone, r.byName = r.byName, make(map[netip.Addr]*probed, len(names))
	for _, name := range names {
		r.byName[name] = gone[name]
		if gone[name] == nil {
			r.byName[name] = new(probed)
		}
		delete(gone, name)
	}
	return gone
}

// hold takes the latest results from the prober. The grace period of a peer starts with the first one that waits.
func (r *probeResults) hold(now time.Time) {
	for name := range r.latest.Range {
		c, _ := r.latest.LoadAndDelete(name)
		if p := r.byName[name.(netip.Addr)]; p != nil { // otherwise the result comes too late
			if p.held == nil {
				p.heldUntil = now.Add(searchGrace)
			}
			p.held = new(c.(pathmtu.Choice))
		}
	}
}
