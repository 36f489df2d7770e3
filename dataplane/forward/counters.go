package forward

import "sync/atomic"

// Traffic counts wire frames and their bytes, excluding the FCS.
type Traffic struct {
	Frames atomic.Uint64
	Bytes  atomic.Uint64
}

// Add adds to the frame and byte counts.
func (t *Traffic) Add(frames, bytes int) {
	t.Frames.Add(uint64(frames))
	t.Bytes.Add(uint64(bytes))
}

// Drops counts wire frames by reason.
type Drops struct {
	count [NumReasons]atomic.Uint64
	last  [NumReasons]atomic.Int64
}

// Add counts frames dropped for reason at the time now, in nanoseconds of the caller's clock.
func (d *Drops) Add(reason DropReason, frames int, now int64) {
	d.count[reason].Add(uint64(frames))
	d.last[reason].Store(now)
}

// Get returns the count of reason and the time of its last drop, 0 if there was none.
func (d *Drops) Get(reason DropReason) (count uint64, last int64) {
	return d.count[reason].Load(), d.last[reason].Load()
}

// Sum returns the sum over all reasons.
func (d *Drops) Sum() uint64 {
	var n uint64
	for i := range d.count {
		n += d.count[i].Load()
	}
	return n
}

// Counters are the statistics of one network. The package comment gives their invariant. All methods are safe for
// concurrent use.
type Counters struct {
	shares *[]networkShare // see NewCounters; the pointer keeps the type comparable

	TAPIn, TAPOut           Traffic
	UnderlayIn, UnderlayOut Traffic
	Created                 atomic.Uint64
	Suppressed              atomic.Uint64
	Drops                   Drops
	ECNMarked               atomic.Uint64 // frames that were marked instead of dropped as QueueDelay

	// Path MTU handling.
	MSSClamped  atomic.Uint64 // SYNs whose MSS option was lowered
	ICMPSent    atomic.Uint64 // ICMP errors that reported the path MTU to a station
	ICMPLimited atomic.Uint64 // ICMP errors suppressed by the rate limit
	Fragmented  atomic.Uint64 // IPv4 packets that were fragmented
	Resegmented atomic.Uint64 // TCP superframes segmented below their GSO size
	Split       atomic.Uint64 // single TCP segments that were split
}
