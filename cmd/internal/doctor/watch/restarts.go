package watch

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
)

// The functions in this file deal with containers that start or stop during the watch.

// maxStarted limits the containers that are added during one watch. A tap keeps its namespace alive until the end.
const maxStarted = 128

// addStarted watches the containers that have just started. It rests between searches, which cost more on a large host.
func (w *Watcher) addStarted(now time.Time) {
	const (
		restPerWork = 9
		maxRest     = 50 * time.Millisecond // on a busy host, the time of a search is mostly that of other programs
	)
	if w.cfg.Starts == nil || now.Before(w.nextSearch) {
		return
	}
	for _, n := range w.cfg.Starts.Poll(now) {
		if len(w.started) == maxStarted {
			w.skipped = append(w.skipped, fmt.Sprintf("the attempts of new containers after the first %d", maxStarted))
			w.cfg.Starts = nil
			return
		}
		if w.add(n) == nil { // otherwise it has stopped again
			w.started = append(w.started, n)
		}
	}
	w.nextSearch = time.Now().Add(min(restPerWork*time.Since(now), maxRest))
}

// Started returns the containers that have started during the watch. The caller may rename them before it calls Result.
func (w *Watcher) Started() []*facts.Namespace { return w.started }

// joinRestarts gives what a container has done in earlier namespaces to its last one.
func (w *Watcher) joinRestarts() {
	latest := map[string]*tap{}
	for _, t := range w.taps {
		if slices.Contains(w.started, t.namespace) {
			latest[t.namespace.Name] = t
		}
	}
	w.taps = slices.DeleteFunc(w.taps, func(t *tap) bool {
		successor := latest[t.namespace.Name]
		if successor == nil || successor == t || scan.Exists(t.namespace) {
			return false
		}
		successor.ledger.absorb(t.ledger)
		return true
	})
}

// absorb adds the counts of an earlier ledger.
func (l *ledger) absorb(earlier *ledger) {
	maps.Copy(l.names, earlier.names)
	for who, old := range earlier.tallies {
		t := l.tallies[who]
		if t == nil {
			l.tallies[who] = old
			continue
		}
		for outcome, n := range old.outcomes {
			t.outcomes[outcome] += n
		}
		t.empty, t.works = t.empty+old.empty, t.works || old.works
	}
}

// guessDomains stands in for the resolv.conf of a container that has stopped. If two of its queries begin with the same labels, the rest
// of each may be a search domain.
func (l *ledger) guessDomains() []string {
	byFirstLabel := map[string][][]string{}
	for who := range l.tallies {
		labels := strings.Split(who.name, ".")
		byFirstLabel[labels[0]] = append(byFirstLabel[labels[0]], labels)
	}
	domains := map[string]bool{}
	for _, names := range byFirstLabel {
		for _, name := range names {
			for _, other := range names {
				common := 0
				for common < min(len(name), len(other)) && name[common] == other[common] {
					common++
				}
				if common < len(name) {
					domains[strings.Join(name[common:], ".")] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(domains))
}
