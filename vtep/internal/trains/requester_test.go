package trains

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
)

// requesterRig runs a requester in virtual time. All flows go to one socket.
type requesterRig struct {
	t      *testing.T
	bursts chan fastpath.Flood

	mu                         sync.Mutex
	socket                     link.Buffer
	invited, withdrawn, checks int
}

func runRequester(t *testing.T, name string, test func(r *requesterRig)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r := &requesterRig{t: t, bursts: make(chan fastpath.Flood), socket: link.Buffer{Size: trainRoom}}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go newRequester(r, r.buffer).run(ctx, r.bursts)
			test(r)
		})
	})
}

func (r *requesterRig) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *requesterRig) Invite(_, _ netip.Addr, _ uint64)   { r.with(func() { r.invited++ }) }
func (r *requesterRig) Withdraw(_, _ netip.Addr, _ uint64) { r.with(func() { r.withdrawn++ }) }

func (r *requesterRig) buffer(*fastpath.Flood) (b link.Buffer) {
	r.with(func() { b, r.checks = r.socket, r.checks+1 })
	return b
}

// hold sets the state of the socket and advances the virtual clock by d.
func (r *requesterRig) hold(size, queued int, d time.Duration) {
	r.with(func() { r.socket = link.Buffer{Size: size, Queued: queued} })
	time.Sleep(d)
	synctest.Wait()
}

func (r *requesterRig) flood(flow uint32) {
	r.bursts <- fastpath.Flood{Flow: flow}
	synctest.Wait()
}

func (r *requesterRig) want(invited, withdrawn int) {
	r.t.Helper()
	r.with(func() {
		if r.invited != invited || r.withdrawn != withdrawn {
			r.t.Errorf("%d requests and %d withdrawals, want %d and %d", r.invited, r.withdrawn, invited, withdrawn)
		}
	})
}

func TestRequester(t *testing.T) {
	const half, full = trainRoom / 2, trainRoom/2 + 1
	runRequester(t, "a small or full buffer gets no trains", func(r *requesterRig) {
		r.hold(trainRoom-1, 0, 0)
		r.flood(1)
		r.hold(trainRoom, full, 0)
		r.flood(1)
		r.want(0, 0)
	})
	runRequester(t, "a reader that catches up keeps its trains", func(r *requesterRig) {
		r.flood(1)
		r.hold(trainRoom, full, 2*checkPause)
		r.hold(trainRoom, half, checkPause)
		r.hold(trainRoom, full, 2*checkPause)
		r.hold(trainRoom, 0, time.Hour)
		r.want(1, 0)
		if r.checks > 40 {
			r.t.Errorf("%d checks of the socket for one request", r.checks)
		}
	})
	runRequester(t, "a slow reader loses its trains for a minute", func(r *requesterRig) {
		r.flood(1)
		r.hold(trainRoom, full, slowChecks*checkPause)
		r.want(1, 1)
		r.hold(trainRoom, full, checkPause)
		r.want(1, 2)
		r.hold(trainRoom, 0, slowPause-time.Second)
		r.flood(1)
		r.want(1, 2)
		r.flood(2)
		r.want(2, 2)
		r.hold(trainRoom, 0, time.Second)
		r.flood(1)
		r.want(3, 2)
	})
	runRequester(t, "further flows wait until requests end", func(r *requesterRig) {
		for flow := range uint32(maxRequests + 1) {
			r.flood(flow)
		}
		r.want(maxRequests, 0)
		r.hold(0, 0, checkPause) // the socket is closed
		r.hold(trainRoom, 0, 0)
		r.flood(maxRequests)
		r.want(maxRequests+1, 0)
	})
}
