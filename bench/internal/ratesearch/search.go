package ratesearch

import "math"

const (
	// Resolution is how far the result may be below the lowest rate with loss, as a share of that, when the search ends.
	Resolution = 0.025
	// MaxTrials ends a search that has not reached the resolution.
	MaxTrials = 14

	// The search leaves its first guess by a step, which grows with each trial.
	firstStep, stepGrowth = 0.05, 3
	// shortfall is how far a rate may stay below another one and still count as reached.
	shortfall = 0.05
)

// Limit is what kept the rate from being higher. The result is a lower bound for the path unless it is Path.
type Limit int

// The limits.
const (
	Path     Limit = iota // it lost frames, or queued them
	Sender                // it did not reach the offered rate
	Receiver              // its socket overflowed, and the path lost nothing
	Ceiling               // the search may not offer more
)

// Trial is a stream of frames at one rate. Rates are in frames a second.
type Trial struct {
	Offered        float64 // the rate that was asked for; +Inf = as fast as possible
	Sent, Received uint64
	Overflow       uint64  // dropped by the receiver's socket
	SendSeconds    float64 // must be positive
	ArrivalSeconds float64 // from the first arrival to the last
}

func (t Trial) passed() bool      { return t.Received >= t.Sent }
func (t Trial) pathLost() bool    { return t.Received+t.Overflow < t.Sent }
func (t Trial) sendRate() float64 { return float64(t.Sent) / t.SendSeconds }

// receiveRate includes the time in which the queues drained. A short trial above the capacity of the path can fit into them.
func (t Trial) receiveRate() float64 {
	return float64(t.Received) / max(t.SendSeconds, t.ArrivalSeconds)
}

// Search holds the range of rates that may be offered, in frames a second.
type Search struct {
	Floor   float64 // must be positive
	Ceiling float64 // +Inf = none
}

// bounds returns the trial with the highest offer that passed, and the one with the lowest that failed. Each may be nil.
func bounds(trials []Trial) (passed, failed *Trial) {
	for i := range trials {
		t := &trials[i]
		switch {
		case t.passed() && (passed == nil || t.Offered > passed.Offered):
			passed = t
		case !t.passed() && (failed == nil || t.Offered < failed.Offered):
			failed = t
		}
	}
	return passed, failed
}

// Next returns the rate of the next trial, or false if the search has ended.
//
// The first trial offers the ceiling. If it fails, the rate that arrived is the first guess. The search moves away from that
// in growing steps until the outcome changes, and then bisects.
func (s Search) Next(trials []Trial) (rate float64, ok bool) {
	if len(trials) == 0 {
		return s.Ceiling, true
	}
	passed, failed := bounds(trials)
	if failed == nil || len(trials) >= MaxTrials {
		return 0, false
	}
	low, high := 0.0, failed.Offered
	if passed != nil {
		low = passed.Offered
	}
	if failed == &trials[0] { // the ceiling may be far above what the sender can do
		high = min(high, failed.sendRate())
	}
	if high <= s.Floor || low >= high*(1-Resolution) {
		return 0, false
	}
	if len(trials) == 1 {
		return max(s.Floor, min(failed.receiveRate(), high*(1-Resolution))), true
	}
	step, middle := 1+firstStep*math.Pow(stepGrowth, float64(len(trials)-2)), math.Sqrt(low*high)
	if trials[len(trials)-1].passed() {
		return min(low*step, middle), true
	}
	return max(high/step, middle, s.Floor), true
}

// Result is the outcome of a search, in frames a second.
type Result struct {
	Lossless float64 // the highest rate that arrived in a trial without loss; 0 = every trial lost frames
	Highest  float64 // the highest rate that arrived in any trial
	Limit    Limit   // of Lossless
}

// Conclude returns the result of the trials of a search that has ended.
func Conclude(trials []Trial) Result {
	var r Result
	for _, t := range trials {
		r.Highest = max(r.Highest, t.receiveRate())
		if t.passed() {
			r.Lossless = max(r.Lossless, t.receiveRate())
		}
	}
	r.Limit = r.limit(bounds(trials))
	return r
}

func (r Result) limit(passed, failed *Trial) Limit {
	queued := passed != nil && fallsShort(passed.receiveRate(), passed.sendRate())
	senderLagged := passed != nil && fallsShort(passed.sendRate(), passed.Offered)
	// A sender that lagged has cost nothing if the result is all that arrived under overload.
	saturated := failed != nil && !fallsShort(r.Lossless, r.Highest)
	switch {
	case queued:
		return Path
	case senderLagged && !saturated:
		return Sender
	case failed == nil:
		return Ceiling
	case failed.pathLost():
		return Path
	}
	return Receiver
}

func fallsShort(rate, of float64) bool { return rate < of*(1-shortfall) }
