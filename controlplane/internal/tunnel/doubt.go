package tunnel

import (
	"slices"
	"time"
)

// Doubtful reports whether no hub answers within the usual time. On a slow line that is long before Connected says no, so it may only
// start what is cheap and ends nothing.
func (t *Tunnel) Doubtful() bool {
	return !slices.ContainsFunc(t.allLinks(), func(l *link) bool { return l.works() && !l.overdue() })
}

// overdue reports whether a ping is unanswered, and nothing else has arrived, for longer than the line explains.
func (l *link) overdue() bool {
	l.mu.Lock()
	pinged, usual := l.pinged, minPatience+l.roundTrip.value
	l.mu.Unlock()
	return !pinged.IsZero() && min(time.Since(pinged), l.silence()) > usual
}
