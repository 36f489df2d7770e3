package kube

import (
	"cmp"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
)

// replaceAfter is how long a manager may be down before another node takes its place.
const replaceAfter = 5 * time.Minute

// member holds the node properties that matter for choosing managers.
type member struct {
	id, name, zone string
	created        time.Time
	down           time.Duration // 0 = gossip reaches it
	manager        bool
	leader         bool
	controlPlane   bool
	leaving        bool // its Node is cordoned or deleted
	foreign        bool // an operator has joined it, and chooses its role
}

func (m member) fit() bool { return !m.leaving && m.down < replaceAfter }

func count[T any](all []T, is func(T) bool) (n int) {
	for _, x := range all {
		if is(x) {
			n++
		}
	}
	return n
}

// nextRole returns one change towards three managers, or towards one in a cluster of fewer nodes. role is "" if none is due.
// It promotes before it demotes.
func nextRole(all []member) (who member, role string) {
	want, managers, zones := 1, 0, map[string]int{}
	if len(all) >= 3 {
		want = 3
	}
	var own, candidates []member
	for _, m := range all {
		if m.manager {
			managers++
		}
		if m.manager && m.fit() {
			zones[m.zone]++
		}
		switch {
		case m.foreign:
		case m.manager:
			own = append(own, m)
		case m.fit() && m.down == 0:
			candidates = append(candidates, m)
		}
	}
	rank := func(m member) []int { // lower is better
		yes := map[bool]int{true: -1}
		return []int{yes[m.fit()], yes[m.down == 0], yes[m.controlPlane], zones[m.zone], yes[m.leader]}
	}
	better := func(a, b member) int {
		return cmp.Or(slices.Compare(rank(a), rank(b)), a.created.Compare(b.created), cmp.Compare(a.name, b.name))
	}
	if managers > want && len(own) > 0 {
		return slices.MaxFunc(own, better), api.RoleWorker
	}
	if len(candidates) == 0 || managers > want || managers == 1 && managers+len(candidates) < want && len(zones) > 0 { // two are worse than one
		return member{}, ""
	}
	best := slices.MinFunc(candidates, better)
	rebooting := slices.ContainsFunc(own, func(m member) bool { return m.fit() && m.down > 0 })
	if managers < want || slices.ContainsFunc(own, func(m member) bool { return !m.fit() || best.controlPlane && !m.controlPlane && !rebooting }) {
		return best, api.RoleManager
	}
	return member{}, ""
}
