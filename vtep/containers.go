package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/vtep/link"
)

// A container may change its interface, and so may whoever enters its network namespace: a DHCP client, a network manager, a person.
// What is missing is given back: when the kernel says that something has changed there, and at the slow look at the sandbox.

// containers tells in which network namespaces something has changed.
type containers struct {
	observer *link.Observer // nil: nobody would tell; guarded by VTEP.change

	mu    sync.Mutex
	dirty map[uint64]bool // by ID of the namespace; 0 = in any
}

// observed is the network namespace of a container that is observed.
type observed struct {
	path string
	ns   uint64
}

const interfaceGone = "the container's interface is gone, or the container: attach it again, or detach it"

// watchContainers begins to observe containers that are not observed yet, and notes in which of them something has changed.
func (v *VTEP) watchContainers() {
	v.change.Lock()
	defer v.change.Unlock()
	c := &v.containers
	c.mu.Lock()
	dirty := c.dirty
	c.dirty = nil
	c.mu.Unlock()
	for _, n := range v.networks {
		v.observe(n)
		for id, o := range n.attention.observed {
			if dirty[o.ns] || dirty[0] {
				n.heed(id)
			}
		}
	}
}

// heed has the container's end of an attachment looked at. v.change is held.
func (n *network) heed(id string) {
	if n.attention.changed == nil {
		n.attention.changed = map[string]bool{}
	}
	n.attention.changed[id] = true
	n.attention.dirty.Store(true)
}

// observe observes the containers of a network. What has changed there before is found by a look that is due.
func (v *VTEP) observe(n *network) {
	for id := range n.attention.observed {
		if n.attached[id] == nil {
			delete(n.attention.observed, id)
		}
	}
	for id, a := range n.attached {
		o := n.attention.observed[id]
		if a.Router || o.path == a.NetNS && (a.Handover || o.ns == a.ns) || !v.observing() {
			continue
		}
		ns, err := link.OpenNamespace(a.NetNS)
		if err != nil {
			continue // it has ended, or a tool has not begun it yet
		}
		if err = errors.Join(v.containers.observer.Add(ns), ns.Close()); err != nil {
			v.log.Debug("no change notifications from a container; checking it periodically", "endpoint", id, "error", err)
		}
		if n.attention.observed == nil {
			n.attention.observed = map[string]observed{}
		}
		n.attention.observed[id] = observed{a.NetNS, ns.ID()}
		n.heed(id)
	}
}

// observing reports whether containers can be observed, and has it so if possible.
func (v *VTEP) observing() bool {
	const topic = "containers"
	c := &v.containers
	if c.observer != nil || v.logged[topic] != "" {
		return c.observer != nil
	}
	var err error
	c.observer, err = link.Observe(v.log, func(ns uint64) {
		c.mu.Lock()
		if c.dirty == nil {
			c.dirty = map[uint64]bool{}
		}
		c.dirty[ns] = true
		c.mu.Unlock()
		v.wake()
	})
	if err != nil && v.logOnce(topic, err.Error()) {
		v.log.Info("no change notifications from containers; checking them periodically", "error", err)
	}
	return err == nil
}

// unwatchContainers ends observing them.
func (v *VTEP) unwatchContainers() {
	v.change.Lock()
	defer v.change.Unlock()
	if o := v.containers.observer; o != nil {
		v.containers.observer = nil
		if err := o.Close(); err != nil {
			v.log.Debug("cannot stop watching containers", "error", err)
		}
	}
}

// healContainers gives containers back what their interfaces miss: all of them, or those in which something has changed. missing are
// devices that the sandbox lacks.
func (v *VTEP) healContainers(n *network, missing link.Missing, all bool) (healed []string, err error) {
	changed, made := n.attention.changed, false
	n.attention.changed = nil
	for id, a := range n.attached {
		if !all && !changed[id] && !a.stale && (a.problem == interfaceGone || !slices.Contains(missing, link.HostEnd(id))) {
			continue
		}
		got := v.updateContainer(n, a)
		made = made || got.Made
		if got.Made {
			v.pairs.Reconnected(n.fast, a.MAC)
			got.Repaired = []string{"the interface " + got.Interface}
		}
		for _, what := range got.Repaired {
			healed = append(healed, what+" in "+a.title())
		}
	}
	if made {
		err = v.up(n, "") // the sandbox has new ports
	}
	return healed, err
}

func (a *attachment) title() string { return cmp.Or(a.Name, "endpoint "+a.ID) }

// updateContainer brings a container's end of an attachment to what it ought to be, if the container is still where it was.
func (v *VTEP) updateContainer(n *network, a *attachment) (got link.Connected) {
	next := *a
	next.stale, next.problem, next.trouble = false, "", ""
	var err error
	if a.Handover {
		got, err = n.sandbox.Resize(a.NetNS, v.veth(n, a))
	} else {
		got, err = v.repairContainer(n, a)
	}
	switch {
	case errors.Is(err, link.ErrNotConnected):
		next.problem = interfaceGone
	case errors.Is(err, errStrange):
		next.stale, next.problem = a.stale, err.Error()
	case !a.stale && (errors.Is(err, link.ErrNoNamespace) || a.Handover && errors.Is(err, link.ErrMoved)):
		return got // it is somewhere else, which does it no harm
	case errors.Is(err, link.ErrMoved) && !a.Handover:
		next.trouble = "its interface was moved to another network namespace: move it back, or attach it again"
	case err != nil:
		next.stale, next.trouble = true, "cannot update the container's interface: "+err.Error()
	default:
		next.mtu = n.fwd.MTU()
		if next.took(got); got.Aside {
			next.aside = a.aside
		}
		if !slices.Equal(next.aside, a.aside) { // the container has changed its default route, and SNAT depends on that
			v.outside.stated = false
			v.wake()
		}
		next.given, next.lacks = got.Given, got.Lacks
		next.stale = got.Lacks
		if got.Down {
			next.trouble = fmt.Sprintf("its interface %s is down: run `%s ip link set %s up`", got.Interface, enter(a.NetNS), printable.Shell(got.Interface))
		}
	}
	next.problem = phrases(next.problem, next.trouble)
	n.keep(v, &next)
	return got
}

// errStrange means that the path of a container's namespace leads to another one.
var errStrange = errors.New("leads to another container now")

// repairContainer has a container's interface be what it ought to be. If it is gone and the container is not, it is made anew.
func (v *VTEP) repairContainer(n *network, a *attachment) (got link.Connected, err error) {
	ns, err := link.OpenNamespace(a.NetNS)
	if err == nil {
		defer ns.Close()
		if ns.ID() == a.ns {
			spec := v.veth(n, a)
			spec.Interface = cmp.Or(a.Interface, a.iface)
			return n.sandbox.Restore(ns, spec)
		}
	}
	if err != nil && !errors.Is(err, link.ErrNoNamespace) {
		return got, err
	}
	if there, lerr := n.sandbox.Has(a.ID); lerr == nil && !there {
		return got, link.ErrNotConnected
	}
	if err != nil {
		return got, err
	}
	return got, fmt.Errorf("%s %w", a.NetNS, errStrange)
}

// phrases joins those that are not empty.
func phrases(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(s string) bool { return s == "" }), "; ")
}

// enter is the beginning of a command that runs another one in a network namespace.
func enter(nameOrPath string) string {
	if strings.Contains(nameOrPath, "/") {
		return "nsenter --net=" + printable.Shell(nameOrPath)
	}
	return "ip netns exec " + printable.Shell(nameOrPath)
}

// troubles says what is amiss with the containers of a network that only people can put right. v.mu is held.
func (n *network) troubles() string {
	const most = 3
	var all []string
	for _, a := range n.attached {
		if a.trouble != "" {
			all = append(all, a.title()+": "+a.trouble)
		}
	}
	slices.Sort(all)
	if more := len(all) - most; more > 0 {
		all = append(all[:most], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(all, "; ")
}
