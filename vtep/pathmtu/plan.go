package pathmtu

import (
	"slices"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// Pace holds the conditions that determine how often a path is probed.
type Pace struct {
	Chosen  bool // the path is in use
	Traffic bool // datagrams go to the peer
	Known   bool // the peer has answered, here or at another of its addresses
	Hurry   bool // it may be chosen soon
	Dark    bool // datagrams go to the peer, and none of its addresses is known to answer
	Others  int  // number of unchosen candidates; they share one probe budget
	Watched bool // the failure of the peer has to be noticed at once
	Urgent  bool // other paths wait for this one, so it is probed every second while it does not answer
	Stretch int  // multiplies the intervals, so that all peers fit the budget of the host; 0 = 1

	quiet quietPace
}

// stretched returns an interval as the budget of the host allows it.
func (p Pace) stretched(d time.Duration) time.Duration { return d * time.Duration(max(1, p.Stretch)) }

// Probe budgets for a settled path in bytes/s, including replies. Paths with a large MTU therefore get fewer full-size
// probes. With the small probes to one other candidate, a path costs less than 2000 when busy and less than 100 when
// idle. The sweeps of loss.go add 800 when busy.
const (
	busyFullRate  = 1660
	busyRaiseRate = 170
	idleFullRate  = 30
	idleRaiseRate = 28
	idleSmallRate = 20
)

// The shortest intervals between probes of a settled path.
const (
	busyFull  = time.Second // the 30 s or more of RFC 8899, section 5.1.1, would prolong black holes
	busyRaise = 10 * time.Second
	busyOther = 5 * time.Second
	busyAsk   = time.Second
	darkAsk   = 4 * time.Second        // every 5 s, including the 1 s timeout
	hurryAsk  = 400 * time.Millisecond // avoids aliasing with a path that flaps every second
	idleFull  = time.Minute
	idleRaise = time.Minute
	idleSmall = 10 * time.Second
	idleOther = 15 * time.Second
)

// costOf returns the bytes of a probe, an accompanying small probe, and both acknowledgements.
func (l *limits) costOf(size int) int { return size + 3*l.small }

// every returns the interval at which a cost in bytes fits a rate in bytes/s, but not less than least.
func every(bytes, rate int, least time.Duration) time.Duration {
	return max(least, time.Duration(bytes)*time.Second/time.Duration(rate))
}

// fullInterval, raiseInterval and smallInterval return the probe intervals of a settled path; 0 = never.

func (s *Search) fullInterval() time.Duration {
	switch {
	case s.lo == 0 || !s.pace.Chosen:
		return 0
	case s.pace.quiet.applies():
		return s.pace.quiet.size
	case s.pace.Traffic:
		return s.pace.stretched(every(s.costOf(s.lo), busyFullRate, busyFull))
	default:
		return s.pace.stretched(every(s.costOf(s.lo), idleFullRate, idleFull))
	}
}

func (s *Search) raiseInterval() time.Duration {
	switch {
	case s.hi > s.ceil || !s.pace.Chosen:
		return 0
	case s.pace.quiet.applies():
		return s.pace.quiet.size
	case s.pace.Traffic:
		return s.pace.stretched(every(s.costOf(s.hi), busyRaiseRate, busyRaise))
	default:
		return s.pace.stretched(every(s.costOf(s.hi), idleRaiseRate, idleRaise))
	}
}

func (s *Search) smallInterval() time.Duration {
	others := time.Duration(max(1, s.pace.Others))
	switch {
	case s.pace.quiet.applies():
		return s.pace.quiet.small
	case s.watchesClosely():
		return watchEvery
	case s.pace.Chosen && s.lo > 0 && s.pace.Traffic:
		return 0 // a small probe accompanies each full-size probe
	case s.pace.Hurry:
		return hurryAsk
	case s.pace.Chosen:
		return s.pace.stretched(every(2*s.small, idleSmallRate, idleSmall))
	case s.pace.Traffic:
		return s.pace.stretched(busyOther * others)
	default:
		return s.pace.stretched(idleOther * others)
	}
}

// watchesClosely reports whether the path needs small probes of its own every second. A busy peer with other addresses does once
// the budget has slowed its full-size probes, or it would move to another address late.
func (s *Search) watchesClosely() bool {
	mayMove := s.pace.Traffic && s.pace.Others > 0 && s.pace.Stretch > 1
	return s.pace.Chosen && (s.pace.Watched || mayMove)
}

// lostInterval returns the probe interval for an address that does not answer.
func (s *Search) lostInterval() time.Duration {
	switch stranger := s.phase == phaseNew && !s.pace.Known; {
	case s.pace.Urgent:
		return busyAsk
	case s.pace.quiet.applies():
		return s.pace.quiet.retry
	case s.pace.Dark && (stranger || !s.pace.Chosen):
		return s.pace.stretched(darkAsk)
	case stranger:
		return s.pace.stretched(maxBackoff) // the peer may not support probes
	case s.pace.Chosen && s.pace.Traffic:
		return busyAsk
	}
	return min(s.smallInterval(), s.pace.stretched(idleOther))
}

// SetPace sets the probe rate. A newly chosen path is probed at once.
func (s *Search) SetPace(p Pace) {
	if p.Chosen && !s.pace.Chosen {
		s.Revalidate()
	}
	if p == s.pace {
		return
	}
	s.pace = p
	if s.phase == phaseNew || s.phase == phaseLost {
		s.retry = earlier(s.retry, s.lastSmall.Add(s.lostInterval()))
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// dueAt returns when a periodic action is next due, and false if its interval is 0. An action that has never run is due
// at once.
func (s *Search) dueAt(last time.Time, interval time.Duration) (time.Time, bool) {
	if last.IsZero() {
		return last, true
	}
	switch {
	case interval == 0:
		return last, false
	case s.pace.Stretch > 1, s.watchesClosely() && interval == watchEvery:
		return s.nextInPhase(last, interval), true
	case s.batched():
		return nearestBatch(last.Add(interval)), true
	}
	return last.Add(interval), true
}

// smallDue is dueAt for the small probes. On a quiet path, a probe of the remote end replaces one. That changes no state of the path: this
// end still proves it with the probes of its size.
func (s *Search) smallDue() (time.Time, bool) {
	interval := s.smallInterval()
	if !s.pace.quiet.applies() {
		return s.dueAt(s.lastSmall, interval)
	}
	return latest(s.lastSmall, s.probedAt).Add(interval), interval > 0
}

// nextInPhase returns the first time after last at which the clock is at this search's part of the interval. Peers that were added
// together are thus probed at an even rate.
func (s *Search) nextInPhase(last time.Time, interval time.Duration) time.Time {
	earliest := last.Add(min(interval/2, time.Second))
	offset := time.Duration(s.spread * float64(interval))
	return earliest.Add(loop.UntilWhole(earliest.Add(-offset), interval))
}

// Waking up costs an idle host more than a probe does. So all hosts probe their idle peers at the same instants, batchEvery apart.
// With more than FewPeers, such a burst could overflow a queue.
const batchEvery = 5 * time.Second

// batched reports whether the periodic probes go out with those of other peers. A batch adds to the round-trip time, so it would
// distort the choice between several addresses.
func (s *Search) batched() bool {
	idle := !s.pace.Traffic && !s.pace.Hurry
	onlyAddress := s.pace.Chosen && s.pace.Others == 0
	return s.fewPeers && idle && onlyAddress
}

// nearestBatch moves t by at most half of batchEvery. Batches lie between the whole seconds, on which the daemon does other work.
func nearestBatch(t time.Time) time.Time {
	return t.Add(loop.UntilWhole(t, batchEvery) - batchEvery/2)
}

// due returns the start of the next round. No round may be open.
func (s *Search) due() time.Time {
	if s.overdue() {
		return s.round.start.Add(busyAsk)
	}
	switch s.phase {
	case phaseNew, phaseLost:
		if s.promptAt.IsZero() {
			return s.retry // zero at first
		}
		return earlier(s.retry, s.promptAt)
	case phaseSearch:
		pause := min(time.Duration(max(0, s.rounds-maxRounds))*time.Second, idleOther)
		return s.round.start.Add(pause)
	}
	if s.silent > 0 || s.fullLosses > 0 {
		return s.round.start
	}
	next := s.lastSmall.Add(time.Hour)
	if !s.promptAt.IsZero() {
		next = s.promptAt
	}
	if at, ok := s.smallDue(); ok {
		next = earlier(next, at)
	}
	if at, ok := s.dueAt(s.lastFull, s.fullInterval()); ok && s.lo > 0 {
		next = earlier(next, at)
	}
	if at, ok := s.dueAt(s.lastRaise, s.raiseInterval()); ok && s.hi <= s.ceil {
		next = earlier(next, at)
	}
	return next
}

// plan appends the sizes of the round that begins now, if any does.
func (s *Search) plan(now time.Time, dst []int) []int {
	if now.Before(s.due()) {
		return dst
	}
	first := s.phase == phaseNew && s.round.number == 0 && !s.cautious
	switch {
	case s.overdue():
		dst = append(dst, s.small) // more would only lengthen the queue
	case first && s.frugal:
		dst = append(dst, s.small, s.ceil) // most paths carry what their route does, which a tenth of the bytes can prove
	case first, s.phase == phaseSearch:
		dst = s.planSearch(dst)
	case s.phase == phaseSettled:
		dst = s.planWatch(now, dst)
	default:
		dst = append(dst, s.small)
	}
	if !s.promptAt.IsZero() {
		s.prompted, s.promptAt = now, time.Time{}
	}
	s.lastSmall = now
	return dst
}

// planSearch plans a round that narrows the search interval. It retries the smallest suspect size, because only
// maxProbes losses rule a size out. It probes smaller sizes in the same round, which costs little if the loss was
// random.
func (s *Search) planSearch(dst []int) []int {
	floor, bound := s.interval()
	dst = append(dst, s.small)
	switch {
	case bound == floor+1 && bound > s.ceil:
		dst = append(dst, s.ceil)
	case bound == floor+1:
		for range confirm - s.losses[bound] {
			dst = append(dst, bound)
		}
	default:
		dst = s.planInterval(dst, floor, bound)
	}
	return append(dst, s.small)
}

func (s *Search) planInterval(dst []int, floor, bound int) []int {
	if floor < s.base-1 && s.base < bound && s.losses[s.base] == 0 {
		floor = s.base - 1 // nearly every path carries base, so search below it only after a loss
		dst = append(dst, s.base)
	}
	start := len(dst)
	dst = appendSpread(dst, floor, bound)
	for _, size := range [...]int{s.hint, s.hint + 1} {
		if s.hint > 0 && floor < size && size < bound && !slices.Contains(dst[start:], size) {
			dst = append(dst, size)
		}
	}
	switch {
	case bound > s.ceil && !slices.Contains(dst, s.ceil):
		return append(dst, s.ceil)
	case bound <= s.ceil && s.losses[bound] < maxProbes:
		return append(dst, bound, bound)
	}
	return dst
}

// planWatch plans a round that revalidates a settled path.
func (s *Search) planWatch(now time.Time, dst []int) []int {
	dst = append(dst, s.small)
	if s.silent > 0 {
		dst = append(dst, s.small)
	}
	if s.fullLosses > 0 {
		if s.base < s.lo {
			dst = append(dst, s.base)
		}
		s.lastFull = now
		return append(dst, s.lo, s.lo)
	}
	if s.hint > 0 && s.hint < s.lo {
		dst = append(dst, s.hint)
		s.lastFull = time.Time{}
	}
	if at, ok := s.dueAt(s.lastFull, s.fullInterval()); s.lo > 0 && (s.silent > 0 || ok && !now.Before(at)) {
		dst = append(dst, s.lo)
		s.lastFull = now
	}
	if at, ok := s.dueAt(s.lastRaise, s.raiseInterval()); s.hi <= s.ceil && ok && !now.Before(at) {
		dst = append(dst, s.hi)
		s.lastRaise = now
	}
	return dst
}
