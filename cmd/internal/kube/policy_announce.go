package kube

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/kube/netpol"
	"github.com/overlayd/overlayd/internal/loop"
)

// announceAfterStart is how long a claim stays announced when the pod's status has it. Watches have no common order, so another node
// could otherwise lose the announcement before it sees the status.
const announceAfterStart = 30 * time.Second

// announcer tells other nodes the addresses of this node's starting pods. No pod waits for it, so pods start without the API server.
type announcer struct {
	starting map[string]time.Time // when a pod was last seen starting, by UID; only set uses it
	value    atomic.Pointer[string]
	wake     loop.Signal
}

// newAnnouncer takes over what an earlier process has announced.
func newAnnouncer(former netpol.Claims, now time.Time) *announcer {
	a := &announcer{starting: map[string]time.Time{}, wake: loop.NewSignal()}
	for uid := range former {
		a.starting[uid] = now
	}
	return a
}

// set chooses the claims to announce.
func (a *announcer) set(claims netpol.Claims, isStarting func(uid string) bool, now time.Time) {
	maps.DeleteFunc(a.starting, func(_ string, seen time.Time) bool { return now.Sub(seen) > announceAfterStart })
	chosen := netpol.Claims{}
	for uid, claim := range claims {
		if isStarting(uid) {
			a.starting[uid] = now
		}
		if !a.starting[uid].IsZero() {
			chosen[uid] = claim
		}
	}
	value := chosen.Annotation()
	former := a.value.Swap(&value)
	if former == nil || *former != value {
		a.wake.Notify()
	}
}

// run keeps the annotation of this Node up to date until ctx ends.
func (a *announcer) run(ctx context.Context, c *client, p *problems) {
	defer p.set("starting pods", nil)
	retry := loop.Backoff{Min: 100 * time.Millisecond, Max: longestPause}
	loop.Run(ctx, a.wake, func() time.Duration {
		self, value := c.self(), a.value.Load()
		if self == nil || value == nil {
			return checkEvery
		}
		limited, cancel := context.WithTimeout(ctx, stepTime)
		defer cancel()
		err := c.annotate(limited, self, map[string]string{netpol.ClaimsAnnotation: *value})
		p.set("starting pods", err)
		if err != nil {
			return retry.Fail(time.Now())
		}
		retry.Reset()
		return checkEvery
	})
}
