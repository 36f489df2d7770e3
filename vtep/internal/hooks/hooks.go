package hooks

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/pairs"
)

var (
	retry = loop.Backoff{Min: 2 * time.Second, Max: 30 * time.Second}

	unsupported = &health.Check{Level: slog.LevelWarn, Once: true, Message: "fast path unavailable; forwarding in userspace"}
	tapFailed   = &health.Check{
		Level: slog.LevelWarn, Once: true, Message: "fast path unavailable for this network; forwarding in userspace, will retry",
		Resolved: "fast path available for this network",
	}
	deviceFailed = &health.Check{
		Level: slog.LevelWarn, Once: true, Message: "fast path unavailable for packets received on this device; will retry",
		Resolved: "fast path available for packets received on this device",
	}
	programAhead = &health.Check{
		Level:   slog.LevelWarn,
		Message: "fast path unavailable for arriving packets: another BPF program runs ahead of overlayd's; start its owner after overlayd",
	}
)

// Set holds the attachments of one Forwarder.
type Set struct {
	pairs   *pairs.Forwarder
	health  *health.Tracker
	disable func(error)

	mu       sync.Mutex
	taps     map[*pairs.Network]*tap
	locals   []netip.Addr
	routes   []*fastpath.Way
	underlay loop.Backoff
}

type tap struct {
	id    uint32
	retry loop.Backoff
}

// New returns a Set without attachments. p is nil without a fast path, and then no TAP may be added. The Set calls disable if the
// kernel can attach programs nowhere.
func New(p *pairs.Forwarder, h *health.Tracker, disable func(error)) *Set {
	return &Set{pairs: p, health: h, disable: disable, taps: map[*pairs.Network]*tap{}, underlay: retry}
}

// AddTAP attaches the programs of a TAP that is open and not up. It returns the number of the TAP on the fast path.
// With later set, Repair attaches them.
func (s *Set) AddTAP(n *pairs.Network, later bool) uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taps[n] = &tap{id: s.pairs.NewTAPID(), retry: retry}
	if later {
		s.taps[n].retry.Fail(time.Time{})
	} else {
		s.attach(n, time.Now())
	}
	return s.taps[n].id
}

// RemoveTAP undoes AddTAP.
func (s *Set) RemoveTAP(n *pairs.Network) error {
	s.mu.Lock()
	delete(s.taps, n)
	s.mu.Unlock() // the kernel's waits for several networks overlap
	s.health.Forget(subject(n))
	return s.pairs.Detach(n)
}

// DetachAll moves all traffic to the slow path, without loss.
func (s *Set) DetachAll() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locals, s.routes = nil, nil
	s.attachUnderlay(time.Now()) // first, so that the transit veths and the GRO device run empty
	var detaching errgroup.Group
	detaching.SetLimit(32) // the kernel's waits overlap
	for n := range s.taps {
		detaching.Go(func() error { return s.pairs.Detach(n) })
	}
	clear(s.taps)
	return detaching.Wait()
}

// Due reports whether it is time to try a failed TAP again.
func (s *Set) Due(n *pairs.Network, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taps[n] != nil && s.taps[n].retry.Due(now)
}

// Repair tries a failed TAP again if that is due. It also replaces a transit veth that was deleted or set down, and reports that.
func (s *Set) Repair(n *pairs.Network, now time.Time) (replaced bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t := s.taps[n]; {
	case t == nil:
	case t.retry.Due(now):
		s.attach(n, now)
	case n.Sandbox != nil && n.RelayBroken():
		err = s.pairs.Detach(n)
		replaced = s.attach(n, now)
	}
	return replaced, err
}

func subject(n *pairs.Network) string { return "fast path of " + n.Tables.Name }

func (s *Set) attach(n *pairs.Network, now time.Time) bool {
	t := s.taps[n]
	err := s.pairs.Attach(n, t.id)
	if s.report(tapFailed, subject(n), err, "network", n.Tables.Name) {
		t.retry.Fail(now)
	} else {
		t.retry.Reset()
	}
	return err == nil
}

// report records the result of an attempt, and reports whether to try again.
func (s *Set) report(c *health.Check, subject string, err error, attrs ...any) (again bool) {
	if errors.Is(err, ebpf.ErrNotSupported) { // tcx came with Linux 6.6, and without it the programs still load
		s.disable(err)
		s.health.Set(unsupported, "fast path", err)
		return false
	}
	s.health.Set(c, subject, err, attrs...)
	return err != nil
}

// SetRoutes is pairs.Forwarder.SetRoutes with retries.
func (s *Set) SetRoutes(locals []netip.Addr, routes []*fastpath.Way) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locals, s.routes = locals, routes
	s.attachUnderlay(time.Now())
}

// RepairUnderlay attaches the programs that underlay devices lack: if a retry is due, or if devices have changed. A new device
// may have the index of an old one.
func (s *Set) RepairUnderlay(now time.Time, changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if changed || s.underlay.Due(now) {
		s.attachUnderlay(now)
	}
}

func (s *Set) attachUnderlay(now time.Time) {
	if s.pairs == nil {
		return
	}
	failed := false
	for index, err := range s.pairs.SetRoutes(s.locals, s.routes) {
		failed = s.report(deviceFailed, fmt.Sprint("fast path of device ", index), err, "device", index) || failed
	}
	if failed {
		s.underlay.Fail(now)
	} else {
		s.underlay.Reset()
	}
}

// Ahead says which programs of others take arriving packets before ours see them, or returns "".
func (s *Set) Ahead() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	programs := strings.Join(s.pairs.Ahead(), " and ")
	if programs == "" {
		return ""
	}
	s.health.SetText(programAhead, "fast path", programs, "programs", programs)
	return "not for what arrives: a BPF program of others (tcx) is ahead of overlayd's and takes it, at " + programs
}
