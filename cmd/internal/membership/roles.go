package membership

import (
	"cmp"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/state"
)

// replaceAfter is how long a chosen manager may be down before another node takes its place.
const replaceAfter = 5 * time.Minute

// listedRoles returns the changes towards the orchestrator's roles, the most urgent first.
func listedRoles(hosts []host) []Step {
	var dead, promotions, running, self []Step
	managers := 0
	for _, h := range hosts {
		if h.Manager {
			managers++
		}
		switch {
		case h.node.Role == Manager && !h.Manager && !h.Voter && h.Down == 0:
			promotions = append(promotions, h.step(Promote))
		case h.node.Role != Worker || !h.Manager:
		case h.Down > 0:
			dead = append(dead, h.step(Demote))
		case h.Self:
			self = append(self, h.step(Demote))
		default:
			running = append(running, h.step(Demote))
		}
	}
	if managers >= state.MaxManagers {
		promotions = nil
	}
	return slices.Concat(dead, promotions, running, self)
}

// fit reports whether a host can be a manager for some time to come.
func (h host) fit() bool {
	return (h.foreign || h.listed && !h.node.Cordoned) && h.Down < replaceAfter
}

// chosenRoles returns at most one change towards three managers, or towards one in a cluster of fewer nodes. It promotes before it
// demotes.
func chosenRoles(hosts []host) []Step {
	staying, managers, zones := 0, 0, map[string]int{}
	var own, candidates []host
	for _, h := range hosts {
		if h.Manager && !h.Voter && h.Down == 0 {
			return nil // it is catching up
		}
		if !h.gone {
			staying++
		}
		if h.Manager {
			managers++
		}
		if h.Manager && h.fit() {
			zones[h.node.Zone]++
		}
		switch {
		case h.foreign:
		case h.Manager:
			own = append(own, h)
		case h.fit() && h.Down == 0:
			candidates = append(candidates, h)
		}
	}
	want := 1
	if staying >= 3 {
		want = 3
	}
	rank := func(h host) []int { // lower is better
		yes := map[bool]int{true: -1}
		return []int{yes[h.Down < replaceAfter], yes[h.fit()], yes[h.Down == 0], yes[h.node.ControlPlane], zones[h.node.Zone], yes[h.Leader]}
	}
	better := func(a, b host) int {
		return cmp.Or(slices.Compare(rank(a), rank(b)), a.node.Created.Compare(b.node.Created), cmp.Compare(a.Name, b.Name))
	}
	if managers > want && len(own) > 0 {
		return []Step{slices.MaxFunc(own, better).step(Demote)}
	}
	if len(candidates) == 0 || managers > want || managers == 1 && managers+len(candidates) < want && len(zones) > 0 { // two are worse than one
		return nil
	}
	best := slices.MinFunc(candidates, better)
	rebooting := slices.ContainsFunc(own, func(h host) bool { return h.fit() && h.Down > 0 })
	if managers < want || slices.ContainsFunc(own, func(h host) bool {
		return !h.fit() || best.node.ControlPlane && !h.node.ControlPlane && !rebooting
	}) {
		return []Step{best.step(Promote)}
	}
	return nil
}
