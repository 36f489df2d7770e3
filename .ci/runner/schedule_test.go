package main

import (
	"runtime"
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
		{"half may be end-to-end tests", 1, e2e, 2*cores + 2, cores + 1},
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
