package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/egress"
	"github.com/overlayd/overlayd/vtep/internal/hostbridge"
	"github.com/overlayd/overlayd/vtep/internal/keys"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/internal/symmetric"
	"github.com/overlayd/overlayd/vtep/internal/trace"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/sched"
	"github.com/overlayd/overlayd/vtep/tap"
)

const (
	defaultTTL  = 64
	sourcePorts = 16  // sockets per local address; each costs a descriptor and little memory
	sampleCount = 256 // recent drops that are kept
)

// ConfigError reports an invalid field of a Config.
type ConfigError struct {
	Field string // such as networks[0].vni
	Err   error
}

func (e *ConfigError) Error() string { return fmt.Sprintf("%s: %v", e.Field, e.Err) }

// Unwrap returns the underlying error.
func (e *ConfigError) Unwrap() error { return e.Err }

// HostError reports a field of a Config that this host cannot satisfy, such as a port or device name in use, or an
// address that is not assigned.
type HostError struct {
	Field string // such as networks[0].device
	Err   error
}

func (e *HostError) Error() string { return fmt.Sprintf("%s: %v", e.Field, e.Err) }

// Unwrap returns the underlying error.
func (e *HostError) Unwrap() error { return e.Err }

// ErrNoNetwork means that the named network does not exist.
var ErrNoNetwork = errors.New("no such network")

// VTEP forwards between the TAPs of its networks and the underlay. Its methods are safe for concurrent use, except Run
// and Close.
type VTEP struct {
	cfg      Config // as New completed it
	log      *slog.Logger
	health   *health.Tracker
	clock    clock
	features *features
	tables   *forward.Tables

	// change serialises changes to networks, attachments, endpoints and MTUs. It is taken before the lock of any part.
	change sync.Mutex
	claim  *time.Timer // see guessEndOfRestart; guarded by change
	dirty  loop.Signal // wakes the reconciler

	// The parts in this package; internals.go describes them. Each uses only parts above it.
	list       networkList
	counters   counters
	sockets    sockets
	workers    workerPool
	announcer  announcer
	taps       taps
	mtus       mtus
	paths      paths
	writer     tableWriter
	attacher   attacher
	lifecycle  lifecycle
	reconciler reconciler

	// The parts in other packages.
	sandboxes *sandbox.Host
	rules     *ruleset.Applier // Config.Rules, or the VTEP's own
	egress    *egress.Egress
	keys      *keys.Ring
	trace     *trace.Host
	flows     *trace.Flows
	peers     *peers.Table
	symmetric *symmetric.Source
	hooks     *hooks.Set
	fast      *tables.Tables // nil: the feature is off
	port      *steer.Port    // nil: tunnel-gro is off
}

// New creates the sockets and TAPs of cfg, with their addresses and MTUs. Forwarding starts with Run. On error nothing
// is left behind. An invalid configuration returns a *ConfigError. Underlay.Addresses is required if there are no
// networks.
func New(cfg Config) (*VTEP, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.Underlay.Port = cmp.Or(cfg.Underlay.Port, header.VXLANPort)
	cfg.Underlay.TTL = cmp.Or(cfg.Underlay.TTL, defaultTTL)
	cfg.Queues = cmp.Or(cfg.Queues, max(1, min(runtime.NumCPU()/2, 8)))
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if cfg.Transient {
		cfg.Disable = append(slices.Clip(cfg.Disable), FeaturePersistentForwarding)
	}
	f, err := newFeatures(cfg.Disable)
	if err != nil {
		return nil, err
	}
	v := &VTEP{
		cfg: cfg, log: cfg.Log, health: health.New(cfg.Log), clock: clock{time.Now()}, features: f,
		tables: forward.NewTablesFor(cfg.Queues), dirty: loop.NewSignal(),
	}
	v.counters = counters{clock: v.clock, features: f, log: v.log, samples: forward.NewSamples(sampleCount)}
	v.counters.byWorker = make([]workerCount, cfg.Queues)
	v.taps = taps{workers: &v.workers, queues: newQueueBudget(cfg.Store), store: cfg.Store, disabled: cfg.Disable, features: f}
	for range cfg.Queues {
		v.taps.memory = append(v.taps.memory, tap.NewMemory())
	}
	v.keys = keys.New(v.tables, cfg.Queues, v.log)
	v.symmetric = symmetric.New(cfg.Underlay.Port, v.health, v.log)
	v.rules = cfg.Rules
	if v.rules == nil {
		v.rules = ruleset.New(v.log)
	}
	v.egress = egress.New(v.rules, cfg.Store, v.log, v.health)
	if cfg.Transient {
		v.egress.Disable()
	}
	if err := v.keys.Load(cfg.Store, time.Now()); err != nil {
		v.log.Warn("cannot use the keys of the previous process; encrypted networks lose the packets that waited", "error", err)
	}
	if err := v.open(); err != nil {
		return nil, errors.Join(err, v.abandon())
	}
	return v, nil
}

// open opens the sockets and the fast path, connects the parts, and adds the networks of the Config.
func (v *VTEP) open() error {
	host, err := link.NamespaceID()
	if err != nil {
		return err
	}
	v.sandboxes = &sandbox.Host{
		Namespace: host, Unnamed: v.cfg.Transient, DNS: v.features.on(FeatureDNS), Wake: v.dirty.Notify,
		Log: v.log, Health: v.health,
		Guard:   func() bool { return v.features.on(FeaturePortGuard) },
		NoGuard: func(err error) { v.features.missing(FeaturePortGuard, err) },
	}
	v.taps.sandboxes = v.sandboxes
	locals, err := localAddresses(v.cfg.Underlay.Addresses, func() ([]netip.Addr, error) {
		var all []netip.Addr
		for _, n := range v.cfg.Networks {
			all = append(all, n.Peers...)
		}
		return peers.Sources(all, v.cfg.Underlay.Port)
	})
	if err != nil {
		return err
	}
	for i := range v.cfg.Networks {
		for j, p := range v.cfg.Networks[i].Peers {
			if slices.Contains(locals, p) {
				return &ConfigError{
					fmt.Sprintf("networks[%d].peers[%d]", i, j),
					fmt.Errorf("%v is this host's own address: list remote hosts only", p),
				}
			}
		}
	}
	if v.features.on(FeatureTunnelGRO) {
		v.port, err = steer.New(v.cfg.Underlay.Port, v.cfg.Queues*v.features.lanes(v.cfg.Queues), v.health)
		v.features.missing(FeatureTunnelGRO, err)
	}
	v.change.Lock()
	defer v.change.Unlock()
	v.openFastPath()
	v.sockets = sockets{cfg: v.cfg.Underlay, workers: v.cfg.Queues, port: v.port, store: v.cfg.Store, features: v.features, log: v.log}
	v.sockets.sending = make([]workerLock, v.cfg.Queues)
	if _, _, err := v.sockets.move(locals); err != nil {
		return err
	}
	v.openTrace()
	if err := v.openPeers(); err != nil {
		return err
	}
	v.wire()
	var jobs []*job
	for i, c := range v.cfg.Networks {
		jobs = append(jobs, &job{spec: &NetworkSpec{Network: c}, at: fmt.Sprintf("networks[%d].", i)})
	}
	v.lifecycle.add(jobs)
	for _, j := range jobs {
		if j.Err != nil {
			return j.Err
		}
	}
	if v.features.on(FeaturePrecedence) {
		v.features.missing(FeaturePrecedence, sched.PreferProcess())
	}
	return nil
}

// wire gives the remaining parts what they use. The sockets, the fast path and the table of peers are open.
func (v *VTEP) wire() {
	v.workers.env = workerEnv{
		clock: v.clock, workers: v.cfg.Queues, busyPoll: v.cfg.BusyPoll, vxlanPort: v.cfg.Underlay.Port, tables: v.tables,
		counters: &v.counters, sockets: &v.sockets, fast: v.fast, port: v.port, prober: v.peers.Prober, features: v.features, log: v.log,
		wantKeys: v.keys.FramesWait,
	}
	v.announcer = announcer{change: &v.change, list: &v.list, counters: &v.counters, came: loop.NewSignal()}
	v.mtus = mtus{list: &v.list, peers: v.peers, features: v.features, health: v.health, log: v.log}
	v.paths = paths{
		configured: v.cfg.Underlay.Addresses,
		peers:      v.peers,
		sockets:    &v.sockets,
		workers:    &v.workers,
		mtus:       &v.mtus,
		log:        v.log,
	}
	v.writer = tableWriter{
		floodRate: v.cfg.FloodRate, tables: v.tables, peers: v.peers, keys: v.keys, features: v.features,
		list: &v.list, sockets: &v.sockets, paths: &v.paths, workers: &v.workers, announcer: &v.announcer,
	}
	v.attacher = attacher{
		egress: v.egress, workers: &v.workers, announcer: &v.announcer, dirty: v.dirty,
		checkPaths: func(n *network) { v.peers.CheckPaths(v.list.peersOf(n)) },
	}
	v.lifecycle = lifecycle{
		floodRate: v.cfg.FloodRate, tables: v.tables, peers: v.peers, fast: v.fast, hooks: v.hooks, port: v.port,
		list: &v.list, sockets: &v.sockets, taps: &v.taps, writer: &v.writer, paths: &v.paths, mtus: &v.mtus, workers: &v.workers,
		counters: &v.counters, dirty: v.dirty, features: v.features, health: v.health, log: v.log, failed: map[string]addr.VNI{},
	}
	v.reconciler = reconciler{
		change: &v.change, dirty: v.dirty, list: &v.list, sockets: &v.sockets, taps: &v.taps, paths: &v.paths, mtus: &v.mtus,
		counters: &v.counters, peers: v.peers, hooks: v.hooks, egress: v.egress, sandboxes: v.sandboxes, health: v.health, log: v.log,
		bridges: hostbridge.New(v.cfg.BridgesFile, v.health),
	}
}

// locked calls f with v.change held.
func (v *VTEP) locked(f func()) {
	v.change.Lock()
	defer v.change.Unlock()
	f()
}

// abandon closes a VTEP after New has failed. Unlike Close, it also removes the sandboxes that New created.
func (v *VTEP) abandon() error {
	var errs []error
	for _, n := range v.list.all() {
		if n.sandbox != nil && !n.sandbox.Adopted {
			errs = append(errs, v.taps.close(n, true))
		}
	}
	return errors.Join(append(errs, v.Close())...)
}

// Close removes the TAPs and closes all sockets. Sandboxes, bridges and container interfaces stay for the next VTEP on
// this host, which adopts them in Apply; RemoveNetwork and Prune remove them. Run must not be running. During a
// restart, the descriptors in Config.Store stay open. With FeaturePersistentForwarding the kernel keeps forwarding for
// the sandboxes.
func (v *VTEP) Close() error {
	v.change.Lock()
	defer v.change.Unlock()
	var errs []error
	var mu sync.Mutex
	note := func(err error, doing string, args ...any) {
		if err != nil {
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, fmt.Errorf("%s: %w", fmt.Sprintf(doing, args...), err))
		}
	}
	overlap(v.list.all(), func(n *network) {
		note(v.taps.close(n, false), "network %s: removing %s", n.cfg.Name, n.cfg.Device)
	})
	note(v.keys.Save(v.cfg.Store, time.Now()), "saving the receiving keys for the next process")
	note(v.symmetric.Close(), "removing the rule for paths through NAT")
	errs = append(errs, v.sockets.close())
	note(v.port.Close(), "ending %s", FeatureTunnelGRO)
	note(v.egress.Close(), "releasing published ports")
	if v.cfg.Rules == nil {
		note(v.rules.Close(), "closing the host's rules")
	}
	if v.hooks != nil {
		note(errors.Join(v.hooks.Close(), v.fast.Close()), "ending the %s", FeatureFastPath)
	}
	if v.peers != nil {
		v.peers.Close()
	}
	v.list.clear()
	return errors.Join(errs...)
}
