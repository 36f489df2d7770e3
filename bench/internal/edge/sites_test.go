//go:build e2e

package edge

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	// recovery is the promised time from the end of an event until all containers talk.
	recovery = time.Minute
	// recoveryInOneQueue replaces it where a TLS connection carries all frames through a deep queue.
	recoveryInOneQueue = 5 * time.Minute
	// outageLasts exceeds the timeouts of paths, sessions and gossip, of which the longest is a minute.
	outageLasts = 90 * time.Second
	// idleAfter is how long the containers are silent before an event without traffic. Their paths then count as idle.
	idleAfter = 10 * time.Second
	// trialsAtOnce exceeds the cores, because trials mostly wait.
	trialsAtOnce = 20
)

// TestSites runs the fixed seeds. OVERLAYD_SOAK draws 100 trials from a fresh seed. OVERLAYD_SEED gives the first seed, and
// OVERLAYD_TRIALS the number of trials.
//
//test:soak
func TestSites(t *testing.T) {
	var running errgroup.Group
	running.SetLimit(trialsAtOnce)
	for _, seed := range selectSeeds(t) {
		running.Go(func() error {
			t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) { runTrial(t, drawPlan(seed)) })
			return nil
		})
	}
	linktest.Must(t, running.Wait())
}

func selectSeeds(t *testing.T) (seeds []uint64) {
	soak, seeded := os.Getenv("OVERLAYD_SOAK") != "", os.Getenv("OVERLAYD_SEED") != ""
	if !soak && !seeded {
		return fixedSeeds
	}
	count := uint64(1)
	if soak {
		count = soakTrials
	}
	first := rig.Setting(t, "OVERLAYD_SEED", rand.Uint64N(1e9))
	for i := range rig.Setting(t, "OVERLAYD_TRIALS", count) {
		seeds = append(seeds, first+i)
	}
	return seeds
}

// trial is a cluster under a plan.
type trial struct {
	*cluster
	traffic    *traffic
	slow       *site // nil = all lines are fast
	stopUpload func()
}

func runTrial(t *testing.T, p plan) {
	t.Log(p)
	r := &trial{cluster: newCluster(t, p.sites, 1), stopUpload: func() {}}
	doctortest.AtEnd(t, func() []string { return []string{r.sites[0].Socket()} })
	defer func() { r.stopUpload() }()
	r.traffic = r.startTraffic()
	r.recovers("the joins")
	r.fillSlowLine()
	for i, e := range p.events {
		if e.idle {
			r.traffic.newRound(true)
			time.Sleep(idleAfter)
		}
		name, s := fmt.Sprintf("event %d", i+1), r.sites[e.site]
		switch e.kind {
		case newAddress:
			s.renumber()
			r.resumeUpload(s)
		case outage:
			repair := s.cut()
			time.Sleep(outageLasts)
			repair()
			r.resumeUpload(s)
		case restart, crash:
			r.restartWithoutManager(name, e)
		}
		r.recovers(name)
	}
	if r.slow != nil { // doctor rightly reports the losses of a full queue
		doctortest.Exempt(t, "a line is overloaded")
	}
}

// within fails the trial unless a condition comes to hold in the time for a recovery.
func (r *trial) within(after string, holds func() error) {
	r.t.Helper()
	began := time.Now()
	limit := recovery
	if r.slow != nil && r.slow.udpBlocked && r.slow.queue >= 3*time.Second {
		limit = recoveryInOneQueue
	}
	if err := rig.Retry(limit, holds); err != nil {
		r.t.Fatalf("%v after %s, at %s: %v", limit, after, time.Now().Format(time.TimeOnly), err)
	}
	r.t.Logf("after %s: %v", after, time.Since(began).Round(100*time.Millisecond))
}

// recovers waits until all containers talk, and all nodes are members in good standing.
func (r *trial) recovers(after string) {
	r.t.Helper()
	r.traffic.newRound(false)
	r.within(after, func() error { return errors.Join(r.traffic.talk(r.traffic.pairs), r.allReady()) })
}

// fillSlowLine starts the upload, if the plan has one.
func (r *trial) fillSlowLine() {
	i := slices.IndexFunc(r.sites, func(s *site) bool { return s.kbits > 0 })
	if i < 0 {
		return
	}
	r.slow = r.sites[i]
	r.slow.slowDown()
	r.resumeUpload(r.slow)
	rig.Await(r.t, "the upload to fill the queue", func() error {
		if got, limit := r.slow.queued(), r.slow.queueBytes(); got < limit*3/4 {
			return fmt.Errorf("it has %d of %d bytes", got, limit)
		}
		return nil
	})
	r.recovers("the upload's start")
}

// resumeUpload replaces the upload's connection after an event at a site.
func (r *trial) resumeUpload(s *site) {
	if s == r.slow {
		r.stopUpload()
		r.stopUpload = s.upload()
	}
}

// restartWithoutManager checks that the direct paths between workers need no manager, and then starts that again.
func (r *trial) restartWithoutManager(name string, e event) {
	direct := r.directPairs()
	manager, s := r.sites[0], r.sites[e.site]
	repair := manager.cut()
	manager.daemon.Kill()
	if e.kind == crash {
		s.daemon.Kill()
	} else {
		linktest.Must(r.t, s.daemon.Stop())
	}
	r.start(s)
	r.traffic.newRound(false)
	r.within(fmt.Sprintf("the restart of %s, on the direct paths %v", name, direct), func() error { return r.traffic.talk(direct) })
	repair()
	r.start(manager)
}

// directPairs returns the pairs of workers that have a direct path. It waits for those that must get one.
func (r *trial) directPairs() (direct []pair) {
	for _, p := range r.traffic.pairs {
		if p.from == 0 || p.from > p.to {
			continue
		}
		if mustBeDirect(r.sites[p.from].sitePlan, r.sites[p.to].sitePlan) {
			rig.Await(r.t, fmt.Sprint("a direct path ", p), func() error {
				if !r.isDirect(p) {
					return errors.New("there is none")
				}
				return nil
			})
		} else if !r.isDirect(p) {
			continue
		}
		direct = append(direct, p, pair{p.to, p.from})
	}
	return direct
}
