package sandbox

import (
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/vtep/link"
)

var (
	unwatched  = &health.Check{Level: slog.LevelWarn, Message: "no change notifications from a sandbox; polling it instead"}
	unobserved = &health.Check{Level: slog.LevelInfo, Message: "no change notifications from containers; checking them periodically"}
)

// Host holds the state shared by the sandboxes of one host. Set the exported fields before the first call.
type Host struct {
	Namespace uint64      // ID of the host's network namespace
	Unnamed   bool        // sandboxes have no names, so they end with the process
	DNS       bool        // containers get a route to the resolver address
	Guard     func() bool // reports whether isolated networks get guard rules
	NoGuard   func(error) // called if the kernel does not support them
	Wake      func()      // called when a sandbox needs a check; must not block
	Log       *slog.Logger
	Health    *health.Tracker

	observer  *link.Observer // nil: nothing reports changes in containers
	filtering bool           // br_netfilter was loaded at the last Watch

	probe              sync.Once
	hasBridgeConntrack bool

	mu        sync.Mutex
	sandboxes map[addr.VNI]*Sandbox
	changed   map[uint64]bool // IDs of container namespaces; 0 = any
}

func (h *Host) all() []*Sandbox {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Values(h.sandboxes))
}

// Orphans returns the VNIs of the sandboxes that an earlier process has left, and that are neither open nor in keep.
func (h *Host) Orphans(keep []addr.VNI) ([]addr.VNI, error) {
	return link.SandboxesExcept(h.Namespace, func(vni addr.VNI) bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return h.sandboxes[vni] != nil || slices.Contains(keep, vni)
	})
}

// RemoveOrphans removes the sandboxes that Orphans lists, with the interfaces in them.
func (h *Host) RemoveOrphans(keep []addr.VNI) (removed []addr.VNI, err error) {
	vnis, err := h.Orphans(keep)
	for _, vni := range vnis {
		if failed := link.RemoveSandbox(vni, h.Namespace); failed != nil {
			err = errors.Join(err, failed)
		} else {
			removed = append(removed, vni)
		}
	}
	return removed, err
}

// Watch subscribes to changes in new sandboxes and containers, and schedules a check of the containers that have changed.
func (h *Host) Watch() {
	h.mu.Lock()
	changed := h.changed
	h.changed = nil
	h.mu.Unlock()
	filtering := sysctl.Exists("net/bridge")
	loaded := filtering && !h.filtering // the module turns its sysctls on in every namespace
	h.filtering = filtering
	for _, s := range h.all() {
		s.watch(loaded)
		before := s.observed
		s.observed = make(map[string]observed, len(before))
		for _, i := range s.All() {
			o := before[i.ID]
			current := o.path == i.NetNS && (i.ns == 0 || o.ns == i.ns)
			newlyObserved := false
			if !current && !i.Router {
				newlyObserved = h.observe(i, &o)
			}
			if newlyObserved || changed[o.ns] || changed[0] {
				s.Recheck(i.ID)
			}
			s.observed[i.ID] = o
		}
	}
}

// observed is the namespace of a container whose changes are reported.
type observed struct {
	path string
	ns   uint64
}

// observe subscribes to the changes in a container, and reports whether that is new.
func (h *Host) observe(i *Interface, o *observed) bool {
	if h.observer == nil && h.Health.Text(unobserved, "") == "" {
		var err error
		h.observer, err = link.Observe(h.Log, func(ns uint64) {
			h.mu.Lock()
			if h.changed == nil {
				h.changed = map[uint64]bool{}
			}
			h.changed[ns] = true
			h.mu.Unlock()
			h.Wake()
		})
		h.Health.Set(unobserved, "", err)
	}
	if h.observer == nil {
		return false
	}
	ns, err := link.OpenNamespace(i.NetNS)
	if err != nil {
		return false // the namespace is gone, or the runtime has not created it yet
	}
	defer ns.Close()
	if *o == (observed{i.NetNS, ns.ID()}) {
		return false // the path still refers to another container
	}
	if err := h.observer.Add(ns); err != nil {
		h.Log.Debug("no change notifications from a container; checking it periodically", "endpoint", i.ID, "error", err)
	}
	*o = observed{i.NetNS, ns.ID()}
	return true
}

// Unwatch ends all subscriptions.
func (h *Host) Unwatch() {
	for _, s := range h.all() {
		s.work.Lock()
		s.unwatch()
		s.work.Unlock()
	}
	if h.observer != nil {
		if err := h.observer.Close(); err != nil {
			h.Log.Debug("cannot stop watching containers", "error", err)
		}
		h.observer = nil
	}
}

// restoreResolverRoutes updates the remaining interfaces of a runtime-managed container. A detached one may have had
// the only route to the resolver, and the next check is a second or more away.
func (h *Host) restoreResolverRoutes(netns string) {
	for _, s := range h.all() {
		for _, i := range s.All() {
			if i.Handover && i.NetNS == netns {
				_, _ = s.checkContainer(i.ID) // Interface.Problem has the error
			}
		}
	}
}
