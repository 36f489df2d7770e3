package main

import (
	"fmt"
	"time"
)

// phase is a part of a run, and what the whole machine did in it.
type phase struct {
	name string
	took time.Duration
	used ticks
}

func (p phase) String() string {
	text := fmt.Sprintf("%5.1f min  %s", p.took.Minutes(), p.name)
	if p.used.all == 0 {
		return text
	}
	percent := func(n float64) float64 { return 100 * n / p.used.all }
	return fmt.Sprintf("%s (cores: %.0f %% idle, %.0f %% background work)", text, percent(p.used.idle), percent(p.used.nice))
}

// timed runs a phase, and notes it for the summary.
func (r *report) timed(name string, run func()) {
	began, before := time.Now(), readTicks()
	run()
	p := phase{name, time.Since(began), readTicks().since(before)}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.phases = append(r.phases, p)
}
