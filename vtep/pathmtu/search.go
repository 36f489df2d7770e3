package pathmtu

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// How many probes have to be lost, while smaller ones of the same round are acknowledged, before a size counts
// as too large.
const (
	maxProbes = 3 // MAX_PROBES of RFC 8899, section 5.1.2: for a step of the search
	confirm   = 5 // for the final result: at 1 % loss each way, 1 search in 300 million is wrong
)

// maxCongestedProbes replaces maxProbes for a confirmed size on a congested path. A full queue drops large packets, and still has room
// for small ones.
const maxCongestedProbes = 30

// maxSilent is the number of unanswered rounds after which a peer counts as lost.
const maxSilent = 3

// patience is how long a patient search waits beyond that, from the first of those rounds. A queue can fill faster than samples show it.
const patience = 8 * time.Second

// maxBackoff is the longest probe interval for a peer that has never answered.
const maxBackoff = 30 * time.Second

// maxRounds is the number of back-to-back rounds after which a search slows down. A search needs about 5, or about 15
// at 20 % loss.
const maxRounds = 40

type phase uint8

const (
	phaseNew     phase = iota // never acknowledged: RFC 8899, section 5.2, DISABLED and BASE
	phaseSearch               // SEARCHING
	phaseSettled              // SEARCH_COMPLETE
	phaseLost                 // stopped answering: like ERROR, but the size is kept
)

// Probe is one probe of a Search: an outer IP packet to be sent.
type Probe struct {
	Size  int       // bytes, with the IP header
	Sent  time.Time // send time
	round uint64
	index int
}

// Search finds the largest packet that passes from one local address to one remote one, and then checks that it still
// passes (RFC 8899, section 5). It is a state machine without a clock: it returns what to send and when to call it
// again. It belongs to one goroutine.
//
// It works in rounds. The probes of a round are sent together, with a small one first and last. A round ends when all
// are acknowledged, or when no acknowledgement has come for a while. Only then does an unacknowledged size count as
// lost, and only if a smaller one of the same round passed: a round without any answer says something about the peer,
// not about sizes.
type Search struct {
	limits
	cautious bool
	fewPeers bool // the host has up to FewPeers; false for a Search without a Prober
	frugal   bool // the first round tries only the size of the route
	// spread, from 0 to 1, places the periodic probes within their interval, so that they do not all fall on one instant.
	spread float64
	// patient says that silence may be a queue that has just filled, and that no other path is known to be better.
	patient bool
	pace    Pace
	phase   phase
	rtt     rtt

	proven   bool        // probes have established lo, or that base does not pass
	complete bool        // the search has finished
	lo       int         // the largest size acknowledged; 0 = none of at least min
	hi       int         // the smallest size that counts as too large; ceil+1 = none
	losses   map[int]int // losses by size, for sizes above lo

	fullLosses int // consecutive losses at size lo since the path settled
	under      int // the largest size below lo acknowledged since the first of them
	distrust   time.Time

	round     round
	sampled   uint64    // the last round that gave an RTT sample
	sampledAt time.Time // when its last acknowledgement came
	silent    int       // consecutive unanswered rounds
	rounds    int       // since the search began
	hint      int       // MTU reported by ICMP; 0 = none
	heard     int       // largest probe received from the remote since the search began

	silentSince time.Time // start of the first of the unanswered rounds
	passedAt    time.Time // when the latest acknowledged probe was sent
	confirmed   time.Time // when the size was discovered or last confirmed
	lastSmall   time.Time // when each kind was sent last
	lastFull    time.Time
	lastRaise   time.Time
	probedAt    time.Time // when a probe of the remote last arrived
	retry       time.Time // next probe to an unresponsive peer
	promptAt    time.Time // time of a triggered probe; zero = none
	prompted    time.Time // time of the last triggered probe
	backoff     time.Duration
	blackHoles  uint64
}

// round is a set of probes sent together.
type round struct {
	open    bool
	number  uint64
	start   time.Time
	lastAck time.Time
	sizes   []int
	acked   []bool
	acks    int
	unsent  int // probes that the host rejected as too large; their size is set to 0
}

// NewSearch returns a search for the path to remote, bounded by the route MTU. A cautious search sends only occasional
// small probes until one is acknowledged.
func NewSearch(remote netip.Addr, route mtu.UnderlayMTU, cautious bool) *Search {
	s := &Search{cautious: cautious, limits: limitsOf(remote, route), losses: make(map[int]int)}
	s.hi = s.ceil + 1
	return s
}

// Path returns the path MTU to use: the probed size, or the route MTU until probes have a result.
func (s *Search) Path() mtu.PathMTU {
	switch {
	case !s.proven:
		return mtu.PathMTU(s.ceil)
	case s.lo > 0:
		return mtu.PathMTU(s.lo)
	case s.hi > s.base:
		return mtu.PathMTU(s.base)
	default:
		return mtu.PathMTU(s.min)
	}
}

// Learned returns the source of Path.
func (s *Search) Learned() Learned {
	if s.proven {
		return LearnedProbe
	}
	return LearnedRoute
}

// Settled reports whether the search has ended, because Path is exact or the remote does not answer.
func (s *Search) Settled() bool {
	switch s.phase {
	case phaseNew:
		return s.silent > 0
	case phaseSearch:
		return false
	default:
		return s.complete
	}
}

// State returns the reachability of the remote.
func (s *Search) State() State {
	switch s.phase {
	case phaseNew:
		return StateUnanswered
	case phaseLost:
		return StateLost
	default:
		return StateReachable
	}
}

// RTT returns the minimum of the recent round-trip times; 0 = unknown.
func (s *Search) RTT() time.Duration { return s.rtt.least() }

// Doubtful reports whether a reachable remote left the last round unanswered.
func (s *Search) Doubtful() bool { return s.silent > 0 && s.State() == StateReachable }

// TooNarrow reports whether the path MTU is below the search range.
func (s *Search) TooNarrow() bool { return s.phase == phaseSettled && s.lo == 0 }

// Poll appends the probes that are due to dst.
func (s *Search) Poll(now time.Time, dst []Probe) []Probe {
	s.giveUp(now)
	if s.round.open {
		if now.Before(s.roundEnd()) {
			return dst
		}
		if s.round.acks == 0 && now.Before(s.round.start.Add(s.rtt.timeout())) {
			s.round.open = false // ended before its timeout, so it is inconclusive
		} else {
			s.finish(now)
		}
	}
	s.giveUp(now)
	sizes := s.plan(now, s.round.sizes[:0])
	if len(sizes) == 0 {
		return dst
	}
	s.round = round{
		open: true, number: s.round.number + 1, start: now, sizes: sizes,
		acked: append(s.round.acked[:0], make([]bool, len(sizes))...),
	}
	for i, size := range sizes {
		dst = append(dst, Probe{Size: size, Sent: now, round: s.round.number, index: i})
	}
	return dst
}

// Next returns the deadline for the next Poll.
func (s *Search) Next() time.Time {
	if s.round.open {
		return s.roundEnd()
	}
	return s.due()
}

// roundEnd returns when the current round ends if no further acknowledgement arrives.
func (s *Search) roundEnd() time.Time {
	switch r := &s.round; {
	case r.acks == 0:
		end := r.start.Add(s.rtt.timeout())
		if s.promptAt.IsZero() || s.rtt.count > 0 {
			return end
		}
		// The remote has just sent a message, and may have been down when the round began.
		return earlier(end, latest(s.promptAt, r.start.Add(minTimeout)))
	case r.acks+r.unsent == len(r.sizes):
		return r.lastAck
	default:
		return r.lastAck.Add(s.rtt.grace())
	}
}

// Acked handles the acknowledgement of a probe. The caller must authenticate and deduplicate acknowledgements.
func (s *Search) Acked(now time.Time, p Probe) {
	r := &s.round
	current := r.open && p.round == r.number
	if p.round > s.sampled {
		s.rtt.sample(now.Sub(p.Sent)) // only the first probe of a round has no queueing delay
		s.sampled, s.sampledAt = p.round, now
	} else if p.round == s.sampled {
		s.rtt.sampleGap(now.Sub(s.sampledAt))
		s.sampledAt = now
	}
	s.silent, s.passedAt = 0, latest(s.passedAt, p.Sent)
	switch {
	case current:
		r.acked[p.index] = true
		r.acks++
		r.lastAck = now
	case s.phase == phaseNew:
		s.retry = now // too late for its round, but the remote is alive
	case s.phase == phaseLost:
		s.resume()
	}
	s.prove(now, p)
}

// prove updates the search bounds after a probe has passed.
func (s *Search) prove(now time.Time, p Probe) {
	if p.Sent.Before(s.distrust) || p.Size < s.min || p.Size > s.ceil {
		return // sent before the path MTU fell, or outside the search range
	}
	if p.Size < s.lo {
		return
	}
	s.fullLosses, s.under, s.confirmed = 0, 0, now
	if p.Size == s.lo {
		return
	}
	s.lo, s.hi = p.Size, s.ceil+1
	for size, n := range s.losses {
		if size <= s.lo {
			delete(s.losses, size)
		} else if n >= maxProbes {
			s.hi = min(s.hi, size)
		}
	}
	switch {
	case s.lo == s.ceil:
		s.settle(now)
		s.round.open = false // the remaining acknowledgements add nothing
	case s.phase == phaseSettled:
		s.search()
	}
}

// TooLarge records that the host rejected a probe because it exceeds the device MTU.
func (s *Search) TooLarge(now time.Time, p Probe) {
	if s.round.open && p.round == s.round.number {
		s.round.sizes[p.index] = 0 // not sent, so no acknowledgement is expected
		s.round.unsent++
	}
	if p.Size <= s.min {
		return // below the search range; a route update will report it
	}
	s.losses[p.Size] = confirm
	s.hi = min(s.hi, p.Size)
	if p.Size <= s.lo {
		s.fall(now)
	}
}

// finish ends a round.
func (s *Search) finish(now time.Time) {
	r := &s.round
	r.open = false
	if r.acks == 0 {
		s.finishSilent(now)
		return
	}
	s.silent, s.backoff = 0, 0
	passed := 0 // the largest size of the round that was acknowledged
	for i, size := range r.sizes {
		if r.acked[i] {
			passed = max(passed, size)
		}
	}
	for i, size := range r.sizes {
		switch {
		case r.acked[i]:
			if size < s.lo {
				s.under = max(s.under, size)
			}
		case size <= passed: // random loss, or never sent
		case size == s.lo:
			s.fullLosses++
		case size > s.lo:
			s.losses[size]++
			if s.losses[size] >= maxProbes {
				s.hi = min(s.hi, size)
			}
		}
	}
	s.conclude(now)
}

// conclude advances the state after a round with at least one acknowledgement.
func (s *Search) conclude(now time.Time) {
	searched := slices.Max(s.round.sizes) >= s.base
	switch s.phase {
	case phaseNew:
		s.search()
		s.proven = searched
	case phaseSearch:
		s.proven = s.proven || searched
	case phaseLost:
		s.resume()
	}
	if s.phase == phaseSettled {
		if s.fullLosses == 0 {
			s.under, s.hint = 0, 0
		} else if s.fullLosses >= s.fullLossLimit() {
			s.blackHoles++
			s.losses[s.lo] = s.fullLosses
			s.hi = s.lo
			s.fall(now)
		}
	}
	if s.phase == phaseSearch {
		s.rounds++
		if floor, bound := s.interval(); bound == floor+1 && (bound > s.ceil || s.losses[bound] >= confirm) {
			s.hi = bound
			s.settle(now)
		}
	}
}

// fullLossLimit returns how many probes of the confirmed size have to be lost in a row before it is given up.
func (s *Search) fullLossLimit() int {
	if s.rtt.congested() && s.hint == 0 {
		return maxCongestedProbes
	}
	return maxProbes
}

// resume continues after a lost remote has answered.
func (s *Search) resume() {
	if !s.complete {
		s.search()
		return
	}
	s.phase = phaseSettled
	s.Revalidate()
}

// overdue reports whether the remote counts as reachable although it has left maxSilent rounds unanswered.
func (s *Search) overdue() bool { return s.silent >= maxSilent && s.State() == StateReachable }

// giveUp declares an overdue remote lost, unless the search still has patience.
func (s *Search) giveUp(now time.Time) {
	if !s.overdue() || s.patient && now.Sub(s.silentSince) < patience {
		return
	}
	s.phase, s.backoff, s.retry = phaseLost, 0, now.Add(s.lostInterval())
}

// finishSilent ends an unanswered round.
func (s *Search) finishSilent(now time.Time) {
	if s.silent == 0 {
		s.silentSince = s.round.start
	}
	s.silent++
	switch s.phase {
	case phaseNew:
		s.backoff = min(max(2*s.backoff, time.Second), s.lostInterval())
		s.retry = now.Add(s.backoff)
	case phaseLost:
		s.retry = now.Add(s.lostInterval())
	}
}

// search begins a search between lo and hi.
func (s *Search) search() {
	s.phase, s.complete, s.rounds, s.heard = phaseSearch, false, 0, 0
}

// fall restarts the search below a size that has stopped passing.
func (s *Search) fall(now time.Time) {
	s.lo = 0
	if s.under >= s.min && s.under < s.hi {
		s.lo = s.under
	}
	s.fullLosses, s.under, s.distrust = 0, 0, now
	if s.phase == phaseSettled {
		s.search()
	}
}

// settle ends a search.
func (s *Search) settle(now time.Time) {
	s.phase, s.proven, s.complete, s.silent, s.hint = phaseSettled, true, true, 0, 0
	s.fullLosses, s.under = 0, 0
	clear(s.losses)
	s.confirmed, s.lastSmall, s.lastFull, s.lastRaise = now, now, now, now
	if s.heard > s.lo {
		s.Raise() // the losses may be older than that probe
	}
}

// interval returns the search bounds. floor is the largest confirmed size, or min-1. bound is the smallest larger size
// with a loss, or hi.
func (s *Search) interval() (floor, bound int) {
	floor, bound = max(s.lo, s.min-1), s.hi
	for size := range s.losses {
		if size > floor {
			bound = min(bound, size)
		}
	}
	return floor, bound
}

// SetRoute updates the route MTU.
func (s *Search) SetRoute(remote netip.Addr, route mtu.UnderlayMTU) {
	was := s.ceil
	s.limits = limitsOf(remote, route)
	if s.ceil == was {
		return
	}
	s.heard = 0
	// Larger sizes are now out of range, or were rejected by the old route and not by the path.
	maps.DeleteFunc(s.losses, func(size, _ int) bool { return size > min(was, s.ceil) })
	switch {
	case s.ceil < was:
		s.lo, s.hi = min(s.lo, s.ceil), min(s.hi, s.ceil+1)
		s.fullLosses, s.under = 0, 0
	case s.hi > was:
		s.hi, s.complete = s.ceil+1, false
		if s.phase == phaseSettled {
			s.search()
		}
	}
	s.Revalidate()
}

// Revalidate schedules immediate probes at and above the current path MTU.
func (s *Search) Revalidate() {
	s.lastFull, s.lastRaise = time.Time{}, time.Time{}
}

// Prompt triggers a reachability probe: at once for an unresponsive remote, and otherwise soon. Such probes are limited
// to one per second.
func (s *Search) Prompt(now time.Time) {
	switch s.phase {
	case phaseNew, phaseLost:
		if s.promptAt.IsZero() {
			s.promptAt = latest(now, s.prompted.Add(time.Second))
		}
		s.backoff = 0
	case phaseSettled:
		s.promptAt = s.lastSmall.Add(time.Second)
	}
}

// Hint schedules an immediate probe at an MTU reported by ICMP, without changing Path. It reports whether the size is
// plausible.
func (s *Search) Hint(size int) bool {
	if size < s.min || size >= int(s.Path()) {
		return false
	}
	s.hint = size
	s.lastFull = time.Time{}
	return true
}

// hear handles the size of a probe received from the remote. If the reverse path carries more, both directions may have
// grown, so larger sizes are probed at once. Each size triggers this only once, because paths can be asymmetric.
func (s *Search) hear(size int) (news bool) {
	if size <= max(s.lo, s.heard) {
		return false
	}
	s.heard = size
	s.Raise()
	return true
}

// Raise schedules an immediate probe for a larger path MTU.
func (s *Search) Raise() { s.lastRaise = time.Time{} }
