package vtep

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
	// While a reader keeps up, the pause between checks grows to the age of the invitation divided by checkBackoff.
	checkBackoff = 4
	// slowPause is how long a flow gets no trains after its reader was too slow.
	slowPause = time.Minute
	// maxInvitations is how many flows get trains at a time, and how many slow readers are remembered. Other flows stay on
	// the fast path.
	maxInvitations = 128
)

// messenger sends invitations to other VTEPs. It is a pathmtu.Prober.
type messenger interface {
	Invite(local, remote netip.Addr, flow uint64)
	Withdraw(local, remote netip.Addr, flow uint64)
}

// inviter asks for trains for sockets with a large buffer, and withdraws that if the reader falls behind. It belongs to
// one goroutine.
type inviter struct {
	peers  messenger
	buffer func(*fastpath.Flood) link.Buffer
	open   map[fastpath.Flood]*invitation
	slow   map[fastpath.Flood]time.Time // until when a flow gets no trains
}

// invitation is one that the sender may still follow.
type invitation struct {
	sent, check time.Time
	behind      int // checks in a row at which the reader was behind
}

func newInviter(peers messenger, buffer func(*fastpath.Flood) link.Buffer) *inviter {
	return &inviter{peers: peers, buffer: buffer, open: map[fastpath.Flood]*invitation{}, slow: map[fastpath.Flood]time.Time{}}
}

// run is the goroutine. It wakes only for floods and for open invitations.
func (in *inviter) run(ctx context.Context, floods <-chan fastpath.Flood) {
	for {
		var tick <-chan time.Time
		if next, ok := in.checkAll(time.Now()); ok {
			tick = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return
		case f := <-floods:
			in.consider(&f, time.Now())
		case <-tick:
		}
	}
}

func behind(b link.Buffer) bool { return b.Queued > b.Size/2 }

// consider invites the sender of a flood if its reader takes trains.
func (in *inviter) consider(f *fastpath.Flood, now time.Time) {
	maps.DeleteFunc(in.slow, func(_ fastpath.Flood, until time.Time) bool { return !now.Before(until) })
	if _, slow := in.slow[*f]; slow || in.open[*f] == nil && len(in.open) >= maxInvitations {
		return
	}
	if b := in.buffer(f); b.Size >= trainRoom && !behind(b) {
		in.open[*f] = &invitation{sent: now, check: now.Add(checkPause)}
		in.peers.Invite(f.Local, f.VTEP, uint64(f.Flow))
	}
}

// checkAll does the checks that are due, and returns when the next one is.
func (in *inviter) checkAll(now time.Time) (next time.Time, ok bool) {
	for f, i := range in.open {
		if !now.Before(i.check) && !in.check(&f, i, now) {
			delete(in.open, f)
		} else if !ok || i.check.Before(next) {
			next, ok = i.check, true
		}
	}
	return next, ok
}

// check looks whether a reader keeps up, and reports whether its invitation needs further checks.
func (in *inviter) check(f *fastpath.Flood, i *invitation, now time.Time) bool {
	age := now.Sub(i.sent)
	if age >= fastpath.TrainsLast {
		return false
	}
	b := in.buffer(f)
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
	in.peers.Withdraw(f.Local, f.VTEP, uint64(f.Flow))
	if len(in.slow) < maxInvitations {
		in.slow[*f] = now.Add(slowPause)
	}
	return true
}
