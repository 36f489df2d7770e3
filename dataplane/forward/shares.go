package forward

import (
	"sync/atomic"

	"golang.org/x/sys/cpu"
)

// Some counters change with every send or write. If several workers wrote to one of them, its cache line would move between
// their cores for each packet. So each worker has a share of its own, and readers add the shares.

// direction selects one of the traffic counters of a network.
type direction int

const (
	tapIn direction = iota
	tapOut
	underlayIn
	underlayOut
	directions
)

// networkShare is one worker's part of the traffic of a network.
type networkShare struct {
	_       cpu.CacheLinePad
	traffic [directions]Traffic
}

// vtepShare is one worker's part of the traffic with a VTEP.
type vtepShare struct {
	_     cpu.CacheLinePad
	heard atomic.Int64
	sent  Traffic

	unicast   atomic.Uint64 // frames for a station behind the VTEP
	awaitsKey atomic.Bool

	heardUnicast  atomic.Int64
	probedThrough atomic.Int64 // when this host last relayed a probe or an acknowledgement from the VTEP
}

// Totals is the traffic of a network, as Counters.Totals has read it.
type Totals struct{ TAPIn, TAPOut, UnderlayIn, UnderlayOut Traffic }

// NewCounters returns Counters in which each of so many workers counts its traffic apart; see Options.Worker. Read that traffic
// with Totals, because the fields lack it.
func NewCounters(workers int) *Counters { return &Counters{shares: new(make([]networkShare, workers))} }

func (c *Counters) byWorker() []networkShare {
	if c.shares == nil {
		return nil
	}
	return *c.shares
}

// Totals adds the traffic of all workers to that in the fields of c.
func (c *Counters) Totals() *Totals {
	t, shares := new(Totals), c.byWorker()
	for d, sum := range [directions]*Traffic{&t.TAPIn, &t.TAPOut, &t.UnderlayIn, &t.UnderlayOut} {
		sum.include(c.field(direction(d)))
		for i := range shares {
			sum.include(&shares[i].traffic[d])
		}
	}
	return t
}

func (t *Traffic) include(part *Traffic) {
	t.Frames.Add(part.Frames.Load())
	t.Bytes.Add(part.Bytes.Load())
}

func (c *Counters) field(d direction) *Traffic {
	return [directions]*Traffic{&c.TAPIn, &c.TAPOut, &c.UnderlayIn, &c.UnderlayOut}[d]
}

// share returns the counter that a worker writes.
func (c *Counters) share(worker int, d direction) *Traffic {
	shares := c.byWorker()
	if worker >= len(shares) {
		return c.field(d)
	}
	return &shares[worker].traffic[d]
}

// share returns the counters that a worker writes.
func (v *VTEP) share(worker int) *vtepShare { return &v.shares[min(worker, len(v.shares)-1)] }
