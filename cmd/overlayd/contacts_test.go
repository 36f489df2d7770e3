package main

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/doctor/rules"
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
			paths := all.confirm(t.Context(), began, func() []vtep.PathStatus {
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

// On a slow line, the probes outlast the test.
func TestConfirmWaitsForUndecidedProbes(t *testing.T) {
	const late, never = 5 * time.Second, time.Hour
	for name, c := range map[string]struct {
		answer, timeout time.Duration
		wantUndecided   bool
		wantTook        time.Duration
	}{
		"a late answer":  {late, never, false, late},
		"a late timeout": {never, late, false, late},
		"neither":        {never, never, true, decideTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			paths := contacts{}.confirm(t.Context(), began, func() []vtep.PathStatus {
				state, confirmed := pathmtu.StateReachable, began.Add(-time.Minute)
				if time.Since(began) >= c.answer {
					confirmed = time.Now()
				}
				if time.Since(began) >= c.timeout {
					state = pathmtu.StateLost
				}
				candidates := []vtep.CandidateStatus{{State: state.String()}}
				return []vtep.PathStatus{{LearnedAt: confirmed, Candidates: candidates, Tests: []pathmtu.TestResult{{Sent: 3}}}}
			})
			if undecided, took := rules.Undecided(paths[0], began), time.Since(began); undecided != c.wantUndecided || took != c.wantTook {
				t.Errorf("%s: undecided is %v after %v, want %v after %v", name, undecided, took, c.wantUndecided, c.wantTook)
			}
		})
	}
}
