package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestSchedule runs jobs of a minute in virtual time, and notes how many run at once.
func TestSchedule(t *testing.T) {
	cores := runtime.GOMAXPROCS(0)
	for _, tt := range []struct {
		name       string
		idle       float64
		tier       tier
		most, want int
	}{
		{"idle cores", 1, fast, cores + 2, cores + 2},
		{"busy cores", 0, fast, cores + 2, cores},
		{"two thirds may be end-to-end tests", 1, e2e, 3 * cores, 2 * cores},
		{"one job", 1, e2e, 1, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				jobs := make([]job, tt.most+5)
				for i := range jobs {
					jobs[i].tier = tt.tier
				}
				var mu sync.Mutex
				var running, peak, started int
				overlap(t.Context(), jobs, tt.most, func() float64 { return tt.idle }, func(job) {
					mu.Lock()
					running, started = running+1, started+1
					peak = max(peak, running)
					mu.Unlock()
					time.Sleep(time.Minute)
					mu.Lock()
					defer mu.Unlock()
					running--
				})
				if peak != tt.want || started != len(jobs) {
					t.Errorf("%d of %d jobs have run, %d at once; want %d at once", started, len(jobs), peak, tt.want)
				}
			})
		})
	}
}

// Short tests run while the end-to-end tests ahead of them wait, and do not delay those.
func TestShortTestsFillIdleCores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		jobs := make([]job, 24)
		for i := range 4 {
			jobs[i].tier = e2e
		}
		began := time.Now()
		overlap(t.Context(), jobs, 4, func() float64 { return 1 }, func(j job) {
			time.Sleep(map[tier]time.Duration{fast: 10 * time.Second, e2e: time.Minute}[j.tier])
		})
		if took := time.Since(began); took > 2*time.Minute+5*time.Second {
			t.Errorf("two rounds of end-to-end tests of a minute took %v", took)
		}
	})
}

func TestEndToEndTestsStartFirst(t *testing.T) {
	jobs := []job{{test: test{tier: fast}}, {test: test{tier: e2e}}}
	got := []int{nextJob(jobs, true), nextJob(jobs, false), nextJob(jobs[1:], false), nextJob(jobs[:1], true)}
	if want := []int{1, 0, -1, 0}; !slices.Equal(got, want) {
		t.Errorf("the next jobs are %v, want %v", got, want)
	}
}

// Each job either runs in the background, or is left for the next phase.
func TestBackgroundJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		marked := directives{background: true}
		jobs := []job{
			{test: test{name: "unmarked"}},
			{test: test{name: "exception", directives: directives{background: true, foreground: true}}},
			{test: test{name: "end-to-end", tier: e2e, directives: marked}},
			{test: test{name: "first", directives: marked}},
			{test: test{name: "second", directives: marked}},
			{test: test{name: "late", directives: marked}},
		}
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		var order []string
		left := whileOthersWait(ctx, jobs, 1, func(j job) {
			time.Sleep(time.Minute)
			order = append(order, fmt.Sprint(j.name, ":", j.lowPriority))
		})
		for _, j := range left {
			order = append(order, fmt.Sprint(j.name, ":", j.lowPriority))
		}
		const want = "first:true second:true unmarked:false exception:false end-to-end:false late:false"
		if got := strings.Join(order, " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
