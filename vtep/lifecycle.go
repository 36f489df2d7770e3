package vtep

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/link"
)

// lifecycle adds and removes networks: it takes each through the other parts in order. VTEP.change guards it.
type lifecycle struct {
	floodRate int // Config.FloodRate
	tables    *forward.Tables
	peers     *peers.Table
	fast      *tables.Tables
	hooks     *hooks.Set
	port      *steer.Port
	list      *networkList
	sockets   *sockets
	taps      *taps
	writer    *tableWriter
	paths     *paths
	mtus      *mtus
	workers   *workerPool
	counters  *counters
	dirty     loop.Signal // wakes the reconciler
	features  *features
	health    *health.Tracker
	log       *slog.Logger

	failed map[string]addr.VNI // networks that Apply could not create, by name
}

// add creates the networks of jobs, or adopts their sandboxes. A failed job is rolled back and gets a
// *ConfigError or *HostError. Steps that wait for the kernel run concurrently.
func (l *lifecycle) add(jobs []*job) {
	if len(jobs) == 0 {
		return
	}
	good := func() []*job { return slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.Err != nil }) }
	others := slices.Clone(l.list.all())
	for _, j := range jobs {
		j.Err = l.admit(&j.spec.Network, j.at, others)
		if j.Err == nil {
			j.n = l.newNetwork(j.spec.Network, len(others))
			others = append(others, j.n)
		}
	}
	overlap(good(), func(j *job) { j.Err = l.taps.open(j.n, j.at) })
	for _, j := range good() {
		// Attaching the fast path's programs takes tens of milliseconds, and the workers forward without them.
		j.n.hookTAP(len(jobs) > 1 || j.n.sandbox != nil && j.n.sandbox.Adopted)
		l.port.AddNetwork(j.n.cfg.VNI, j.n.cfg.Name)
		l.list.add(j.n)
		if err := l.writer.fill(j.n, j.spec.Mappings); err != nil {
			j.Err = &HostError{j.at + "device", err}
		} else if err := l.mtus.apply(j.n); err != nil {
			j.Err = &HostError{j.at + "mtu", err}
		}
	}
	overlap(good(), func(j *job) {
		l.counters.ignoreOldDrops(j.n)
		j.Err = j.n.up(j.at)
	})
	for _, j := range jobs {
		if j.Err == nil {
			j.Err = l.workers.each(func(w *worker) error { return w.serve(j.n) })
		}
		if j.Err == nil {
			j.Err = l.tables.AddNetwork(j.n.fwd)
		}
		if j.Err == nil {
			j.n.markDirty()
			maps.DeleteFunc(l.failed, func(name string, vni addr.VNI) bool { return name == j.spec.Name || vni == j.spec.VNI })
		} else if j.n != nil {
			j.Err, j.n = errors.Join(j.Err, l.withdraw(j.n), l.taps.close(j.n, j.n.sandbox != nil && !j.n.sandbox.Adopted)), nil
		}
	}
	l.paths.followAddresses(false) // the peers may use a new address family
}

// admit validates a new network and checks it for conflicts with the others.
func (l *lifecycle) admit(c *Network, at string, others []*network) error {
	if c.Name == "" && at == "" {
		return &ConfigError{"name", errors.New("the name is missing")}
	}
	for _, o := range others {
		switch {
		case o.cfg.Name == c.Name:
			return &ConfigError{"name", errors.New("there is a network of this name: remove it first, or choose another")}
		case o.cfg.VNI == c.VNI:
			return &ConfigError{"vni", fmt.Errorf("%v is already used by network %s: choose another", c.VNI, o.cfg.Name)}
		case !c.Sandbox && !o.cfg.Sandbox && o.cfg.Device == c.Device:
			return &ConfigError{"device", fmt.Errorf("%v is already used by network %s: choose another", c.Device, o.cfg.Name)}
		}
	}
	if err := c.validate(at, l.paths.configured, l.paths.nodes()); err != nil || !c.Sealed {
		return err
	}
	if err := seal.Check(); err != nil {
		return &HostError{at + "sealed", fmt.Errorf("this host cannot encrypt, so it cannot join the network: %w", err)}
	}
	return nil
}

// newNetwork creates a network with empty tables. others is the number of existing networks.
func (l *lifecycle) newNetwork(c Network, others int) *network {
	n := &network{
		log:       l.log,
		wake:      l.dirty,
		single:    others >= manyQueues,
		floodRate: c.FloodRate,
		retry:     loop.Backoff{Min: reconcileEvery, Max: checkEvery},
	}
	if c.Sandbox && c.FloodRate == 0 {
		c.FloodRate = l.floodRate
	}
	c.Mappings = nil
	c.setDefaults()
	n.cfg = c
	n.fwd = &forward.Network{
		Name: c.Name, VNI: c.VNI, LocalMAC: stationMAC(c.VNI, l.sockets.here(), machineID()),
		Learning: c.Learning, Isolate: c.Isolate, AllowNested: c.AllowNested, Sealed: c.Sealed, Subnets: c.Subnets,
		Bridged:   c.Sandbox,
		FDB:       fdb.NewTable(maxLearned),
		Neighbors: fdb.NewNeighbors(),
		Counters:  forward.NewCounters(l.workers.env.workers),
		Limit:     forward.NewLimiter(c.FloodRate, c.FloodBurst),
	}
	if len(c.Gateways) > 0 || c.Sandbox && l.features.on(FeatureDNS) { // before the fast path's goroutine can read it
		n.fwd.GatewayMAC = gatewayMAC(c.VNI)
	}
	fast := l.fast
	if c.Userspace {
		fast = nil
	}
	n.fast = l.hooks.NewNetwork(c.Name, c.VNI, fast.NewNetwork(n.fwd, addressesOf(c.Addresses)))
	n.fwd.SetMSS(c.MSS)
	return n
}

// keepFailed preserves the existing sandbox of a network that could not be created, and reports whether there may be one.
func (l *lifecycle) keepFailed(c *Network) bool {
	outlives := c.Sandbox && !l.taps.sandboxes.Unnamed
	if !outlives || slices.ContainsFunc(l.list.all(), func(n *network) bool { return n.cfg.VNI == c.VNI }) {
		return false
	}
	l.failed[c.Name] = c.VNI
	return true
}

// remove removes a network, or the sandbox of one that could not be created. If there is neither, found is false.
func (l *lifecycle) remove(name string) (vni addr.VNI, found bool, err error) {
	if vni, failed := l.failed[name]; failed {
		delete(l.failed, name)
		return vni, true, link.RemoveSandbox(vni, l.taps.sandboxes.Namespace)
	}
	n, err := l.list.named(name)
	if err != nil {
		return 0, false, err
	}
	if n.tap.Load() != nil && !n.lost.Load() {
		// Stop new frames, so that the workers can drain the queues.
		err = n.in(func() error { return link.SetDown(n.cfg.Device) })
	}
	return n.cfg.VNI, true, errors.Join(err, l.withdraw(n), l.taps.close(n, true))
}

// withdraw removes n from the workers and the network list. When it returns, the TAP is no longer in use.
func (l *lifecycle) withdraw(n *network) error {
	l.tables.RemoveNetwork(n.fwd.VNI)
	err := l.workers.each(func(w *worker) error { return w.leave(n) })
	l.list.remove(n)
	l.peers.RemoveNetwork(n.cfg.Name)
	l.port.RemoveNetwork(n.cfg.VNI)
	l.health.Forget(n.cfg.Name)
	return err
}
