package volumes

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// group has the names that lead to the same endpoints of one network.
type group struct {
	names     []string // the shortest first, which for Compose is the service's
	endpoints []*statev1.Endpoint
}

// sharedNames returns the names that a Docker container of the node self shares with other endpoints of one network.
func sharedNames(endpoints []*statev1.Endpoint, self string) (groups []group) {
	byName := map[string][]*statev1.Endpoint{}
	for _, e := range endpoints {
		// A Swarm has made the replicas of a task on request, and its users expect each to have its own volumes.
		if e.Service != nil || e.Container.GetTask() != "" {
			continue
		}
		for _, name := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(e.Aliases, e.Container.GetServices())))) {
			byName[name] = append(byName[name], e)
		}
	}
	shortestFirst := func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) }
	for _, name := range slices.SortedFunc(maps.Keys(byName), shortestFirst) {
		named := byName[name]
		if len(named) < 2 || !slices.ContainsFunc(named, func(e *statev1.Endpoint) bool { return e.Node == self && ofDocker(e) }) {
			continue
		}
		if i := slices.IndexFunc(groups, func(g group) bool { return slices.Equal(g.endpoints, named) }); i >= 0 {
			groups[i].names = append(groups[i].names, name)
			continue
		}
		groups = append(groups, group{[]string{name}, named})
	}
	return groups
}

func ofDocker(e *statev1.Endpoint) bool { return e.Container.GetName() != "" }
