package trains

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// trainRoom is the receive buffer from which on a socket gets trains. Its program has to have asked for that size.
	trainRoom = 1 << 20
	// A reader is too slow if its buffer is over half full at slowChecks checks in a row, which are checkPause apart.
	slowChecks = 3
	checkPause = 20 * time.Millisecond
	// While a reader keeps up, the pause between checks grows to the age of the request divided by checkBackoff.
	checkBackoff = 4
	// slowPause is how long a flow gets no trains after its reader was too slow.
	slowPause = time.Minute
	// maxRequests is how many flows get trains at a time, and how many slow readers are remembered. Other flows stay on
	// the fast path.
	maxRequests = 128
)

// messenger sends requests to other VTEPs. It is a pathmtu.Prober.
type messenger interface {
	Invite(local, remote netip.Addr, flow uint64)
	Withdraw(local, remote netip.Addr, flow uint64)
}

// requester asks for trains for sockets with a large buffer, and withdraws that if the reader falls behind. It belongs to
// one goroutine.
type requester struct {
	peers  messenger
	buffer func(*fastpath.Flood) link.Buffer
	open   map[fastpath.Flood]*request
	slow   map[fastpath.Flood]time.Time // until when a flow gets no trains
}

// request is one that the sender may still follow.
type request struct {
	sent, check time.Time
	behind      int // checks in a row at which the reader was behind
}

func newRequester(peers messenger, buffer func(*fastpath.Flood) link.Buffer) *requester {
	return &requester{peers: peers, buffer: buffer, open: map[fastpath.Flood]*request{}, slow: map[fastpath.Flood]time.Time{}}
}

// run is the goroutine. It wakes only for bursts and for open requests.
func (r *requester) run(ctx context.Context, bursts <-chan fastpath.Flood) {
	for {
		var tick <-chan time.Time
		if next, ok := r.checkAll(time.Now()); ok {
			tick = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return
		case f := <-bursts:
			r.consider(&f, time.Now())
		case <-tick:
		}
	}
}

func behind(b link.Buffer) bool { return b.Queued > b.Size/2 }

// consider requests trains for a burst if its reader can take them.
func (r *requester) consider(f *fastpath.Flood, now time.Time) {
	maps.DeleteFunc(r.slow, func(_ fastpath.Flood, until time.Time) bool { return !now.Before(until) })
	if _, slow := r.slow[*f]; slow || r.open[*f] == nil && len(r.open) >= maxRequests {
		return
	}
	if b := r.buffer(f); b.Size >= trainRoom && !behind(b) {
		r.open[*f] = &request{sent: now, check: now.Add(checkPause)}
		r.peers.Invite(f.Local, f.VTEP, uint64(f.Flow))
	}
}

// checkAll does the checks that are due, and returns when the next one is.
func (r *requester) checkAll(now time.Time) (next time.Time, ok bool) {
	for f, i := range r.open {
		if !now.Before(i.check) && !r.check(&f, i, now) {
			delete(r.open, f)
		} else if !ok || i.check.Before(next) {
			next, ok = i.check, true
		}
	}
	return next, ok
}

// check finds out whether a reader keeps up, and reports whether its request needs further checks.
func (r *requester) check(f *fastpath.Flood, i *request, now time.Time) bool {
	age := now.Sub(i.sent)
	if age >= fastpath.TrainsLast {
		return false
	}
	b := r.buffer(f)
	i.check = now.Add(max(checkPause, age/checkBackoff))
	if !behind(b) {
		i.behind = 0
		return b.Size > 0
	}
	if i.behind++; i.behind < slowChecks {
		i.check = now.Add(checkPause)
		return true
	}
	// A withdrawal may get lost, so each further check that finds the reader behind repeats it.
	r.peers.Withdraw(f.Local, f.VTEP, uint64(f.Flow))
	if len(r.slow) < maxRequests {
		r.slow[*f] = now.Add(slowPause)
	}
	return true
}
