package main

import (
	"context"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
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

// schedule calls test for each job. Those that need the cores for themselves come last, one at a time.
func schedule(ctx context.Context, jobs []job, most int, idle func() float64, test func(job)) {
	overlap(ctx, slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return j.alone }), most, idle, test)
	for _, j := range jobs {
		if j.alone && ctx.Err() == nil {
			test(j)
		}
	}
}

// overlap calls test for each job, up to most at once. One job per core starts at once. More start while cores are idle:
// tests that wait then overlap, and tests that compute do not starve the others.
//
// An end-to-end test brings several daemons or container engines with it, so at most half of the jobs are such tests. The short
// tests of single packages fill the time that they spend waiting.
func overlap(ctx context.Context, jobs []job, most int, idle func() float64, test func(job)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ended := make(chan job, len(jobs))
	tick := time.NewTicker(window)
	defer tick.Stop()
	least := runtime.GOMAXPROCS(0)
	running, limit, byTier := 0, least, map[tier]int{}
	for len(jobs) > 0 && ctx.Err() == nil {
		full := running-byTier[fast] >= max(1, most/2)
		if i := slices.IndexFunc(jobs, func(j job) bool { return j.tier == fast || !full }); i >= 0 && running < min(limit, most) {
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

// idleMeter returns a function that says how many cores were idle since its last call.
func idleMeter() func() float64 {
	idle, all := cpuTicks()
	return func() float64 {
		idleBefore, allBefore := idle, all
		if idle, all = cpuTicks(); all <= allBefore {
			return 0
		}
		return float64(runtime.NumCPU()) * (idle - idleBefore) / (all - allBefore)
	}
}

// cpuTicks reads the first line of /proc/stat: user, nice, system, idle, iowait, irq, softirq and steal.
func cpuTicks() (idle, all float64) {
	text, _ := os.ReadFile("/proc/stat") // without it, no core counts as idle
	line, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(line) {
		n, err := strconv.ParseFloat(field, 64)
		if err != nil || i > 8 {
			continue
		}
		all += n
		if i == 4 || i == 5 {
			idle += n
		}
	}
	return idle, all
}
