package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/egress"
	"github.com/overlayd/overlayd/vtep/internal/keys"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/internal/trace"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/sched"
	"github.com/overlayd/overlayd/vtep/tap"
	"github.com/overlayd/overlayd/vtep/underlay"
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

func (e *ConfigError) Error() string { return e.Field + ": " + e.Err.Error() }

// Unwrap returns the underlying error.
func (e *ConfigError) Unwrap() error { return e.Err }

// HostError reports a field of a Config that this host cannot satisfy, such as a port or device name in use, or an
// address that is not assigned.
type HostError struct {
	Field string // such as networks[0].device
	Err   error
}

func (e *HostError) Error() string { return e.Field + ": " + e.Err.Error() }

// Unwrap returns the underlying error.
func (e *HostError) Unwrap() error { return e.Err }

// ErrNoNetwork means that the named network does not exist.
var ErrNoNetwork = errors.New("no such network")

// VTEP forwards between the TAPs of its networks and the underlay. Its methods are safe for concurrent use, except Run
// and Close.
type VTEP struct {
	cfg      Config
	log      *slog.Logger
	health   *health.Tracker
	start    time.Time // zero of the packet path's clock
	features *features
	tables   *forward.Tables
	samples  *forward.Samples
	drops    forward.Drops // of datagrams that belong to no network
	received atomic.Uint64 // datagrams
	trace    *trace.Host
	host     uint64 // ID of the network namespace that New was called in

	countingNAT sync.Mutex // held by countRuleDrops
	hostDrops   ruleDrops  // by the host's rules, of no network

	// change serialises changes to networks, attachments, endpoints and MTUs. Writers of the fields under mu or sendMu
	// also hold change, so holding change is enough to read them.
	change  sync.Mutex
	workers atomic.Pointer[[]*worker] // running workers, or nil; written with change held
	unknown atomic.Pointer[func()]    // see OnUnknown
	memory  [][]byte                  // TAP read buffer of each worker
	// All of these are guarded by change, too.
	pruned bool                // see Prune
	failed map[string]addr.VNI // networks that Apply could not create, by name
	claim  *time.Timer         // see guessEndOfRestart

	queues    *queueBudget
	sandboxes *sandbox.Host
	rules     *ruleset.Applier // Config.Rules, or the VTEP's own
	egress    *egress.Egress
	keys      *keys.Ring
	flows     *trace.Flows
	prober    *pathmtu.Prober // nil: path probes are off
	peers     *peers.Table
	hooks     *hooks.Set
	fast      *tables.Tables // nil: the feature is off
	port      *steer.Port    // nil: tunnel-gro is off

	announcements announcements
	dirty         loop.Signal // wakes reconcile

	// sendMu guards the fields below. Workers hold the read lock while they send a batch.
	sendMu    sync.RWMutex
	endpoints peers.Endpoints
	dests     []underlay.Destination
	retired   atomic.Uint64 // receive overflow of endpoints that are gone

	mu       sync.RWMutex
	networks []*network // in the order in which they were added; replaced as a whole
	names    map[string]*network
	sent     uint64 // datagrams of networks that are gone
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
	f, err := newFeatures(cfg.Disable)
	if err != nil {
		return nil, err
	}
	v := &VTEP{
		cfg: cfg, log: cfg.Log, health: health.New(cfg.Log), start: time.Now(),
		features: f,
		queues:   newQueueBudget(cfg.Store),
		tables:   forward.NewTables(),
		samples:  forward.NewSamples(sampleCount),
		names:    map[string]*network{},
		failed:   map[string]addr.VNI{},

		announcements: announcements{came: loop.NewSignal()},
		dirty:         loop.NewSignal(),
	}
	for range cfg.Queues {
		v.memory = append(v.memory, tap.NewMemory())
	}
	v.keys = keys.New(v.tables, cfg.Queues, v.log)
	if v.rules = cfg.Rules; v.rules == nil {
		v.rules = ruleset.New(v.log)
	}
	v.egress = egress.New(v.rules, cfg.Store, v.log, v.health)
	if err := v.keys.Load(cfg.Store, time.Now()); err != nil {
		v.log.Warn("cannot use the keys of the previous process; encrypted networks lose the packets that waited", "error", err)
	}
	if err := v.open(); err != nil {
		return nil, errors.Join(err, v.abandon())
	}
	return v, nil
}

func (v *VTEP) open() error {
	var err error
	if v.host, err = link.NamespaceID(); err != nil {
		return err
	}
	v.sandboxes = &sandbox.Host{
		Namespace: v.host, DNS: v.features.on(FeatureDNS), Wake: v.dirty.Notify, Log: v.log, Health: v.health,
		Guard:   func() bool { return v.features.on(FeaturePortGuard) },
		NoGuard: func(err error) { v.features.missing(FeaturePortGuard, err) },
	}
	locals, err := v.localAddresses(true)
	if err != nil {
		return err
	}
	for i := range v.cfg.Networks {
		for j, p := range v.cfg.Networks[i].Peers {
			if slices.Contains(locals, p) {
				return &ConfigError{fmt.Sprintf("networks[%d].peers[%d]", i, j), fmt.Errorf("%v is this host's own address: list remote hosts only", p)}
			}
		}
	}
	if v.features.on(FeatureTunnelGRO) {
		v.port, err = steer.New(v.cfg.Underlay.Port, v.cfg.Queues*v.lanes(), v.health)
		v.features.missing(FeatureTunnelGRO, err)
	}
	v.change.Lock()
	defer v.change.Unlock()
	v.openFastPath()
	for _, a := range locals {
		e, err := v.openEndpoint(a)
		if err != nil {
			return err
		}
		v.endpoints = append(v.endpoints, e)
	}
	v.openTrace()
	if err := v.openPeers(); err != nil {
		return err
	}
	var jobs []*job
	for i, c := range v.cfg.Networks {
		jobs = append(jobs, &job{spec: &NetworkSpec{Network: c}, at: fmt.Sprintf("networks[%d].", i)})
	}
	v.addNetworks(jobs)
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

// abandon closes a VTEP after New has failed. Unlike Close, it also removes the sandboxes that New created.
func (v *VTEP) abandon() error {
	var errs []error
	for _, n := range v.networks {
		if n.sandbox != nil && !n.sandbox.Adopted {
			errs = append(errs, v.closeNetwork(n, true))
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
	overlap(v.networks, func(n *network) {
		note(v.closeNetwork(n, false), "network %s: removing %s", n.cfg.Name, n.cfg.Device)
	})
	note(v.keys.Save(v.cfg.Store, time.Now()), "saving the receiving keys for the next process")
	for _, e := range v.endpoints {
		note(e.Close(), "closing the sockets of %v", e.Local)
	}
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
	v.mu.Lock()
	v.networks, v.names = nil, map[string]*network{}
	v.mu.Unlock()
	v.sendMu.Lock()
	v.endpoints = nil
	v.sendMu.Unlock()
	return errors.Join(errs...)
}

// buckets returns how many source ports flows are spread over.
func (v *VTEP) buckets() int {
	if v.features.on(FeatureSourcePorts) {
		return sourcePorts
	}
	return 1
}

// now returns the time of the packet path's clock, in nanoseconds since New.
func (v *VTEP) now() int64 { return int64(time.Since(v.start)) }
