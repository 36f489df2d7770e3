package reach

import (
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/controlplane"
)

const (
	// lookEvery is the time between two looks at the paths, and the shortest one between two tests.
	lookEvery = 5 * time.Second
	// reportEvery is the time between the tests of a node that cannot get the mark. Each tells the managers that it supports the cluster
	// version for that, which they remember for a minute.
	reportEvery = 20 * time.Second
	// calmEvery is the time between the tests of a node that is known to have either an open control port or a direct path.
	calmEvery = 30 * time.Second
	// slowestEvery is the longest time between the tests of a node with a provisional mark.
	slowestEvery = 5 * time.Minute
	// setUpTime is how long after a join a firewall may still be in the making.
	setUpTime = time.Hour
	// agreeing is how many tests in a row change a mark. One may fail because a host has stalled.
	agreeing = 2
)

// facts are what a worker knows of itself.
type facts struct {
	now        time.Time
	marked     bool
	relays     bool // the operator has made it a relay, which cannot have the mark
	hasHubs    bool
	oldVersion bool // the cluster version lacks the mark
	directPath bool // a manager answers its path probes without a hub
	noProbes   bool // path probes are off, so directPath is unknown
	untested   bool // no test has succeeded since the daemon started, or since the operator asked for the mark
	record     record
	tests      streak
}

// streak is the last tests that have had the same result.
type streak struct {
	controlplane.Reach
	count int
	began time.Time // of the last test
}

func (s streak) with(r controlplane.Reach, now time.Time) streak {
	if r != s.Reach {
		s.count = 0
	}
	return streak{r, s.count + 1, now}
}

func (s streak) proves(c controlplane.Callable) bool { return s.Callable == c && s.count >= agreeing }

type action int

const (
	rest action = iota // nothing is in question, so earlier tests no longer count
	wait
	test
	mark
	unmark
)

func decide(f facts) action {
	if f.marked {
		return decideMarked(f)
	}
	// Without hubs a firewall may be intended. The tests then only keep this node from holding the cluster version back for others.
	mayNeedMark := f.hasHubs && !f.directPath && !f.relays
	lostPath := !f.directPath && !f.noProbes
	mayHoldBack := f.oldVersion && (lostPath || f.untested)
	if !mayNeedMark && !mayHoldBack {
		return rest
	}
	switch {
	case f.tests.proves(controlplane.CallableNo) && mayNeedMark:
		return mark
	case f.tests.proves(controlplane.CallableNo):
		return f.testAfter(reportEvery)
	case f.tests.Callable == controlplane.CallableYes, f.directPath && f.tests.Callable == controlplane.CallableUnknown:
		return f.testAfter(calmEvery)
	}
	return f.testAfter(lookEvery)
}

// decideMarked clears only the mark of a join that has come before the firewall was opened. A host that has moved keeps its mark: it may
// move again, and a cluster without hubs would not give it another.
func decideMarked(f facts) action {
	r := f.record
	age := f.now.Sub(r.Time)
	if provisional := r.Cause == causeJoin && (r.Nearby || age < setUpTime); !provisional {
		return rest
	}
	if !f.tests.opened(r.Source) {
		return f.testAfter(min(max(age/4, lookEvery), slowestEvery))
	}
	if f.tests.proves(controlplane.CallableYes) {
		return unmark
	}
	return f.testAfter(lookEvery)
}

// opened reports whether the managers have reached the node where it joined.
func (s streak) opened(source netip.Addr) bool {
	return s.Callable == controlplane.CallableYes && s.Source == source
}

// testAfter rounds the pause to the nearest look.
func (f facts) testAfter(pause time.Duration) action {
	if f.now.Sub(f.tests.began) < pause-lookEvery/2 {
		return wait
	}
	return test
}
