package directory

import (
	"slices"
	"sync"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Aliases finds endpoints by their aliases, which several may share.
type Aliases struct {
	mu sync.RWMutex
	by map[string][]string // IDs of endpoints, by alias
}

// Change replaces the aliases of an endpoint. Either may be nil.
func (a *Aliases) Change(from, to *statev1.Endpoint) {
	if slices.Equal(from.GetAliases(), to.GetAliases()) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range from.GetAliases() {
		if a.by[name] = slices.DeleteFunc(a.by[name], func(id string) bool { return id == from.Id }); len(a.by[name]) == 0 {
			delete(a.by, name)
		}
	}
	for _, name := range to.GetAliases() {
		a.by[name] = append(a.by[name], to.Id)
	}
}

// Find returns the IDs of the endpoints that have an alias.
func (a *Aliases) Find(name string) []string {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return slices.Clone(a.by[name])
}
