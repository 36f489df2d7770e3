package vtep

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

// inviterRig runs an inviter in virtual time. All flows go to one socket.
type inviterRig struct {
	t      *testing.T
	floods chan fastpath.Flood

	mu                         sync.Mutex
	socket                     link.Buffer
	invited, withdrawn, checks int
}

func runInviter(t *testing.T, name string, test func(r *inviterRig)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r := &inviterRig{t: t, floods: make(chan fastpath.Flood), socket: link.Buffer{Size: trainRoom}}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go newInviter(r, r.buffer).run(ctx, r.floods)
			test(r)
		})
	})
}

func (r *inviterRig) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *inviterRig) Invite(_, _ netip.Addr, _ uint64)   { r.with(func() { r.invited++ }) }
func (r *inviterRig) Withdraw(_, _ netip.Addr, _ uint64) { r.with(func() { r.withdrawn++ }) }

func (r *inviterRig) buffer(*fastpath.Flood) (b link.Buffer) {
	r.with(func() { b, r.checks = r.socket, r.checks+1 })
	return b
}

// hold sets the state of the socket and advances the virtual clock by d.
func (r *inviterRig) hold(size, queued int, d time.Duration) {
	r.with(func() { r.socket = link.Buffer{Size: size, Queued: queued} })
	time.Sleep(d)
	synctest.Wait()
}

func (r *inviterRig) flood(flow uint32) {
	r.floods <- fastpath.Flood{Flow: flow}
	synctest.Wait()
}

func (r *inviterRig) want(invited, withdrawn int) {
	r.t.Helper()
	r.with(func() {
		if r.invited != invited || r.withdrawn != withdrawn {
			r.t.Errorf("%d invitations and %d withdrawals, want %d and %d", r.invited, r.withdrawn, invited, withdrawn)
		}
	})
}

func TestInviter(t *testing.T) {
	const half, full = trainRoom / 2, trainRoom/2 + 1
	runInviter(t, "a small or full buffer gets no trains", func(r *inviterRig) {
		r.hold(trainRoom-1, 0, 0)
		r.flood(1)
		r.hold(trainRoom, full, 0)
		r.flood(1)
		r.want(0, 0)
	})
	runInviter(t, "a reader that catches up keeps its trains", func(r *inviterRig) {
		r.flood(1)
		r.hold(trainRoom, full, 2*checkPause)
		r.hold(trainRoom, half, checkPause)
		r.hold(trainRoom, full, 2*checkPause)
		r.hold(trainRoom, 0, time.Hour)
		r.want(1, 0)
		if r.checks > 40 {
			r.t.Errorf("%d checks of the socket for one invitation", r.checks)
		}
	})
	runInviter(t, "a slow reader loses its trains for a minute", func(r *inviterRig) {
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
	runInviter(t, "further flows wait until invitations end", func(r *inviterRig) {
		for flow := range uint32(maxInvitations + 1) {
			r.flood(flow)
		}
		r.want(maxInvitations, 0)
		r.hold(0, 0, checkPause) // the socket is closed
		r.hold(trainRoom, 0, 0)
		r.flood(maxInvitations)
		r.want(maxInvitations+1, 0)
	})
}
