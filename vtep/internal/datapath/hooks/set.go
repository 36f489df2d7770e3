package hooks

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

// takeoverWait is how long the programs of an earlier process stay after the last new network, unless Set.Complete is
// called.
const takeoverWait = 5 * time.Second

// lastTakeovers is how long a process that ends soon after its start goes on taking over networks. Each takes tens of
// milliseconds. The remaining ones keep the programs of the earlier process, as they do after a crash.
const lastTakeovers = time.Second

var (
	retry = loop.Backoff{Min: 2 * time.Second, Max: 30 * time.Second}

	unsupported = &health.Check{Level: slog.LevelWarn, Once: true, Message: "fast path unavailable; forwarding in userspace"}
)

// Config connects a Set with its VTEP.
type Config struct {
	Tables     *tables.Tables // nil: there is no fast path, and the Set only removes what an earlier process left
	Classic    bool           // attach by classic tc filters, not by tcx
	Persistent bool           // networks with a sandbox outlive the process
	Disable    func(error)    // called if the kernel cannot attach programs at all
	Suspend    func(string)   // called with the reason why incoming packets miss the fast path, or ""
	Shared     func() bool    // reports whether other VXLAN devices use the port; call RepairUnderlay after a change
	ArriveName string         // as in tables.Config
	Health     *health.Tracker
	Log        *slog.Logger
}

// Set holds the attachments of one VTEP.
type Set struct {
	cfg      Config
	opened   time.Time
	closing  func() time.Time // when the first of the lastTakeovers began
	complete atomic.Bool
	wake     loop.Signal // of Run
	underlay underlay

	mu        sync.Mutex
	networks  map[*Network]bool // that have a TAP and a fast path
	encrypted map[*Network]bool // that have a TAP and only the shortcut
	opening   map[*Network]bool // that have no TAP yet
	added     time.Time         // when the last one got its TAP
	left      bool              // Close has left a network to its programs
}

// New returns a Set without attachments.
func New(cfg Config) *Set {
	s := &Set{
		cfg:       cfg,
		opened:    time.Now(),
		wake:      loop.NewSignal(),
		networks:  map[*Network]bool{},
		encrypted: map[*Network]bool{},
		opening:   map[*Network]bool{},
	}
	s.underlay, s.closing = underlay{set: s, retry: retry}, sync.OnceValue(time.Now)
	return s
}

// Complete signals that the VTEP has all its networks, so the programs of an earlier process can be removed.
func (s *Set) Complete() { s.complete.Store(true) }

// StopPredecessor stops the programs of an earlier process in the networks that this one has not taken over yet.
func (s *Set) StopPredecessor() {
	for _, n := range s.all() {
		n.mu.Lock()
		n.evictFromTAP()
		n.mu.Unlock()
	}
}

// ready reports whether this process's programs have taken over all traffic from an earlier process.
func (s *Set) ready() bool {
	s.mu.Lock()
	all := len(s.opening) == 0 && (s.complete.Load() || !s.added.IsZero() && time.Since(s.added) >= takeoverWait)
	s.mu.Unlock()
	return all && !slices.ContainsFunc(s.all(), (*Network).pending)
}

func (s *Set) all() []*Network {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.networks))
}

// Run keeps the maps, the heartbeat and the ports up to date until ctx ends.
func (s *Set) Run(ctx context.Context) {
	var others sync.WaitGroup
	defer others.Wait()
	if t := s.cfg.Tables; t != nil {
		others.Go(func() { t.Run(ctx) })
		others.Go(func() { t.Beat(ctx, s.wake.Notify) })
	}
	loop.Run(ctx, s.wake, func() time.Duration {
		s.mu.Lock()
		all := slices.AppendSeq(slices.Collect(maps.Keys(s.networks)), maps.Keys(s.encrypted))
		s.mu.Unlock()
		for _, n := range all {
			n.attachPorts(ctx)
		}
		if s.underlay.reconcile() {
			return loop.Idle
		}
		return time.Second
	})
}

// Close removes the programs from the underlay devices, unless a network keeps forwarding without this process. Close
// every Network first.
func (s *Set) Close() error {
	s.mu.Lock()
	left := s.left
	s.mu.Unlock()
	if left {
		return nil
	}
	return s.underlay.close()
}

func (s *Set) attach(h bpf.Hook, p *ebpf.Program) error {
	return h.Attach(p, bpf.Options{Classic: s.cfg.Classic})
}

// report records the result of an attempt, and reports whether to try again.
func (s *Set) report(c *health.Check, subject string, err error, attrs ...any) (again bool) {
	if s.cfg.Classic && (errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP)) { // a module of tc is missing
		s.cfg.Disable(err)
		s.cfg.Health.Set(unsupported, "fast path", err)
		return false
	}
	s.cfg.Health.Set(c, subject, err, attrs...)
	return err != nil
}
