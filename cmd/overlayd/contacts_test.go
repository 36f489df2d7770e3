package main

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// A node that answers a request but no probe is reported with a closed port. One that was only stalled must not be.
func TestConfirmWaitsForANodeThatAnswers(t *testing.T) {
	const contactTakes, never = 2 * time.Second, time.Hour
	for name, c := range map[string]struct {
		answers      bool
		probeReturns time.Duration
		wantSilent   bool
		wantTook     time.Duration // at most
	}{
		"stalled":     {true, contactTakes + 500*time.Millisecond, false, contactTakes + time.Second},
		"closed port": {true, never, true, contactTakes + 2*time.Second},
		"down":        {false, never, true, contactTakes},
	} {
		synctest.Test(t, func(t *testing.T) {
			peer, began := netip.MustParseAddr("192.0.2.2"), time.Now()
			// Behind NAT, the contact is only this call.
			all := contacts{peer: {behindNAT: true, answers: func(context.Context) bool {
				time.Sleep(contactTakes)
				return c.answers
			}}}
			paths := all.confirm(t.Context(), func() []vtep.PathStatus {
				state := pathmtu.StateLost
				if time.Since(began) >= c.probeReturns {
					state = pathmtu.StateReachable
				}
				return []vtep.PathStatus{{Peer: peer, Candidates: []vtep.CandidateStatus{{State: state.String()}}}}
			})
			if silent, took := unanswered(paths[0]), time.Since(began); silent != c.wantSilent || took > c.wantTook {
				t.Errorf("%s: silent is %v after %v, want %v within %v", name, silent, took, c.wantSilent, c.wantTook)
			}
		})
	}
}
