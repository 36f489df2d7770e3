package main

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// window is the time over which idle cores are measured. One more test may start after each.
	window = 250 * time.Millisecond
	// spare is how many cores have to be idle for that.
	spare = 0.5
	// jobsPerCore limits the tests that run at once, because a test that waits now may compute soon.
	jobsPerCore = 4
)

// inTurn calls test for one job after the other.
func inTurn(ctx context.Context, jobs []job, test func(job)) {
	for _, j := range jobs {
		if ctx.Err() != nil {
			return
		}
		test(j)
	}
}

// whileOthersWait calls test at the lowest priority for the jobs that allow it. When ctx ends, it
// lets the running ones finish. It returns the jobs that it has not started.
func whileOthersWait(ctx context.Context, jobs []job, workers int, test func(job)) (left []job) {
	var wg sync.WaitGroup
	defer wg.Wait()
	busy := make(chan struct{}, workers)
	for _, j := range jobs {
		if !j.mayRunInBackground() || ctx.Err() != nil {
			left = append(left, j)
			continue
		}
		select {
		case <-ctx.Done():
			left = append(left, j)
		case busy <- struct{}{}:
			j.lowPriority = true
			wg.Go(func() {
				test(j)
				<-busy
			})
		}
	}
	return left
}

// nextJob returns the index of the job to start, or -1. End-to-end tests come first, so that a run ends with short tests and not
// with one long test on idle cores.
func nextJob(jobs []job, roomForEndToEnd bool) int {
	long := slices.IndexFunc(jobs, func(j job) bool { return j.tier != fast })
	if long >= 0 && roomForEndToEnd {
		return long
	}
	return slices.IndexFunc(jobs, func(j job) bool { return j.tier == fast })
}

// overlap calls test for each job, up to most at once. One job per core starts at once. More start while cores are idle:
// tests that wait then overlap, and tests that compute do not starve the others.
//
// An end-to-end test brings several daemons or container engines with it, so at most two thirds of the jobs are such tests.
// The short tests of single packages fill the time that they spend waiting.
func overlap(ctx context.Context, jobs []job, most int, idle func() float64, test func(job)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ended := make(chan job, len(jobs))
	tick := time.NewTicker(window)
	defer tick.Stop()
	least := runtime.GOMAXPROCS(0)
	running, limit, byTier := 0, least, map[tier]int{}
	for len(jobs) > 0 && ctx.Err() == nil {
		roomForEndToEnd := running-byTier[fast] < max(1, 2*most/3)
		i := nextJob(jobs, roomForEndToEnd)
		if i >= 0 && running < min(limit, most) {
			j := jobs[i]
			jobs = slices.Delete(jobs, i, i+1)
			running++
			byTier[j.tier]++
			wg.Go(func() { test(j); ended <- j })
			continue
		}
		select {
		case j := <-ended:
			running--
			byTier[j.tier]--
		case <-tick.C:
			if idle() >= spare {
				limit = max(running+1, least)
			} else {
				limit = max(running-1, least)
			}
		case <-ctx.Done():
		}
	}
}
