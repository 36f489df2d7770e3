package pathmtu

import "time"

// One budget covers all probes of a host. With up to FewPeers, every peer gets the pace of plan.go. With more, the intervals grow:
//
//   - Idle peers share what FewPeers of them would cost.
//   - Busy peers share what fullPaceBusy of them would cost, but none waits longer than an idle one, relative to its own pace.
//   - A peer with heavy traffic keeps its pace, because its probes are small beside that traffic.
//
// A host that is late for its own timers is overloaded. Answers are late there too, which must not cause more probes.

const (
	// FewPeers is the largest number of peers at which idle ones get the same care as in a cluster of two.
	FewPeers     = 32
	fullPaceBusy = 2

	// heavyTraffic is the datagrams in one trafficInterval from which traffic is heavy. It counts as such for heavyLasts, because
	// a black hole ends the traffic of TCP before probes have found it.
	heavyTraffic = 50
	heavyLasts   = 10 * time.Second

	// A step that is later than lateStep shows overload. That lasts for overloadPerDelay times the delay, up to longestOverload.
	lateStep         = minTimeout
	overloadPerDelay = 10
	longestOverload  = time.Minute
	// overloadStretch multiplies the intervals of idle peers on an overloaded host.
	overloadStretch = 4

	// idleSweepEvery is the time between two runs of sweeps to idle peers, if there are many peers.
	idleSweepEvery = 30 * time.Second
)

// The first burst to a peer is up to 24 kB. So start times are staggered when many peers are added or become busy at once.
const (
	startInterval = 2500 * time.Microsecond
	startSlack    = 3 * startInterval // lets a few peers start together
)

// budget decides how much slower than their pace the peers are probed.
type budget struct {
	peers int // all of them
	light int // busy ones without heavy traffic

	phase float64 // of this host's periodic probes; see Search.spread

	overloadEnds  time.Time
	nextIdleSweep time.Time

	// Busy peers have a lane of their own, so that they do not wait for thousands of new ones.
	newPeers, busyPeers lane
}

func (b *budget) few() bool { return b.peers <= FewPeers }

// stretch returns the factor for the probe intervals of a peer.
func (b *budget) stretch(now time.Time, p *peer) int {
	idle := (max(1, b.peers) + FewPeers - 1) / FewPeers
	switch {
	case p.heavy(now):
		return 1
	case p.busy(now):
		return min(idle, (max(1, b.light)+fullPaceBusy-1)/fullPaceBusy)
	case b.overloaded(now):
		return idle * overloadStretch
	}
	return idle
}

// noteDelay records how long after its planned time a step has begun.
func (b *budget) noteDelay(now time.Time, delay time.Duration) {
	if delay > lateStep {
		b.overloadEnds = latest(b.overloadEnds, now.Add(min(overloadPerDelay*delay, longestOverload)))
	}
}

func (b *budget) overloaded(now time.Time) bool { return now.Before(b.overloadEnds) }

// admitSweeps reports whether a run of sweeps to a peer may begin now. If not, it returns when to ask again.
func (b *budget) admitSweeps(now time.Time, p *peer) (again time.Time, admitted bool) {
	switch {
	case b.overloaded(now):
		return b.overloadEnds, false
	case b.few() || p.busy(now):
		return now, true
	case now.Before(b.nextIdleSweep):
		return b.nextIdleSweep, false
	}
	b.nextIdleSweep = now.Add(idleSweepEvery)
	return now, true
}

// lane hands out start times that are startInterval apart.
type lane struct{ free time.Time }

// next returns the earliest start time, without taking it.
func (l *lane) next(now time.Time) time.Time { return latest(now, l.free.Add(-startSlack)) }

// take returns the earliest start time, and reserves it.
func (l *lane) take(now time.Time) time.Time {
	at := l.next(now)
	l.free = latest(now, l.free).Add(startInterval)
	return at
}
