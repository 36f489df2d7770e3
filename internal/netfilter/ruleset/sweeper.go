package ruleset

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
)

// sweepAgain is the pause after a sweep that has failed.
const sweepAgain = 5 * time.Second

// Pods of a large cluster end all the time. So a sweep that is not urgent waits restFactor times as long as the last one took.
const restFactor, longestRest = 100, 30 * time.Second

var cannotSweep = &health.Check{
	Level:   slog.LevelWarn,
	Once:    true,
	Message: "cannot delete stale conntrack entries; UDP flows may miss their container; will retry",
}

// sweeper deletes stale entries in the background. One dump of the table serves all updates since the last one.
type sweeper struct {
	log     *slog.Logger
	health  *health.Tracker
	open    context.Context // ends with close
	cancel  context.CancelFunc
	workers sync.WaitGroup
	hurry   loop.Signal // ends a rest

	mu        sync.Mutex
	networks  []Network // as in the rules
	services  map[uint32]*balance.Services
	pending   changes
	running   bool
	sweeps    int
	restUntil time.Time
}

// newSweeper returns a sweeper that knows no rules yet. Close it after use.
func newSweeper(log *slog.Logger) *sweeper {
	s := &sweeper{log: log, health: health.New(log), hurry: loop.NewSignal(), pending: noChanges()}
	s.open, s.cancel = context.WithCancel(context.Background())
	return s
}

func noChanges() changes {
	return changes{
		ports:    map[port]bool{},
		gone:     map[netip.Addr]bool{},
		servers:  map[netip.AddrPort]bool{},
		released: map[netip.Addr]bool{},
		services: map[uint32]*serviceChange{},
		snat:     map[string][]*Network{},
	}
}

func (c changes) none() bool { return !c.urgent() && len(c.released) == 0 }

// urgent is false for a released address, until it has a new pod.
func (c changes) urgent() bool {
	return c.gap || c.reused || len(c.ports)+len(c.gone)+len(c.services)+len(c.snat) > 0
}

// update records that the rules for networks are installed, and returns without waiting for the sweep. gap means that
// the rules may have been missing before. The caller must not modify networks afterwards.
func (s *sweeper) update(networks []Network, gap bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending.note(s.networks, networks)
	s.pending.gap = s.pending.gap || gap && len(networks) > 0
	s.networks = networks
	s.start()
}

// updateServices is update for Spec.Services.
func (s *sweeper) updateServices(services map[uint32]*balance.Services, gap bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for vni, old := range s.services {
		if services[vni] == nil {
			s.pending.noteServices(vni, old, new(balance.Services))
		}
	}
	for vni, now := range services {
		if old := s.services[vni]; now.Strands(old) || gap && len(now.Pools) > 0 {
			s.pending.noteServices(vni, old, now)
		} else if later := s.pending.services[vni]; later != nil {
			later.now = now
		}
	}
	s.services = services
	s.start()
}

// removeServices records that the rules have lost service addresses which only an earlier process knew.
func (s *sweeper) removeServices(removed *balance.Services) {
	if len(removed.Pools) == 0 {
		return
	}
	const noNetwork = 0 // a key that stands for no VNI
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending.noteServices(noNetwork, removed, new(balance.Services))
	s.start()
}

// release records that addresses have lost their pods, and that others have got one.
func (s *sweeper) release(released, assigned []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range released {
		s.pending.released[a] = true
	}
	for _, a := range assigned {
		s.pending.reused = s.pending.reused || s.pending.released[a]
	}
	s.start()
}

func (c *changes) noteServices(vni uint32, old, now *balance.Services) {
	if c.services[vni] == nil {
		c.services[vni] = new(serviceChange)
	}
	change := c.services[vni]
	change.now = now
	if !slices.Contains(change.before, old) {
		change.before = append(change.before, old)
	}
}

func (s *sweeper) start() {
	if s.pending.urgent() {
		s.hurry.Notify()
	}
	if !s.running && !s.pending.none() {
		s.running = true
		s.workers.Go(s.run)
	}
}

// note adds the differences between two versions of the rules.
func (c *changes) note(before, after []Network) {
	c.notePorts(before, after)
	c.noteNewSubnets(before, after)
	c.noteGoneContainers(before, after)
	c.noteSNAT(before, after)
}

// notePorts records the ports that were published, unpublished or moved.
func (c *changes) notePorts(before, after []Network) {
	was, is := mappingsOf(before), mappingsOf(after)
	for _, all := range []map[mapping]bool{was, is} {
		for m := range all {
			if keepsPorts(m.protocol) && was[m] != is[m] {
				c.ports[m.port] = true
			}
		}
	}
}

// noteNewSubnets records a gap if a subnet is new, because its flows may have begun without rules.
func (c *changes) noteNewSubnets(before, after []Network) {
	subnets := map[netip.Prefix]bool{}
	for _, n := range before {
		for _, s := range n.Subnets {
			subnets[s] = true
		}
	}
	for _, n := range after {
		for _, s := range n.Subnets {
			c.gap = c.gap || !subnets[s]
		}
	}
}

// noteGoneContainers records the addresses that no container has any more, and their published TCP ports.
func (c *changes) noteGoneContainers(before, after []Network) {
	containers := map[netip.Addr]bool{}
	for _, n := range after {
		for _, a := range n.Containers {
			containers[a] = true
		}
	}
	for _, n := range before {
		for _, a := range n.Containers {
			if !containers[a] {
				c.gone[a] = true
			}
		}
	}
	if len(c.gone) == 0 {
		return
	}
	for m := range mappingsOf(before) {
		if !keepsPorts(m.protocol) && c.gone[m.to.Addr()] {
			c.servers[m.to] = true
		}
	}
}

func (s *sweeper) run() {
	for {
		s.mu.Lock()
		c, networks := s.pending, s.networks
		s.running = !c.none()
		if !s.running {
			s.mu.Unlock()
			return
		}
		rest := time.Until(s.restUntil)
		if rest > 0 && !c.urgent() && s.open.Err() == nil {
			s.mu.Unlock()
			loop.Wait(s.open, s.hurry, rest)
			continue
		}
		s.pending = noChanges()
		s.sweeps++
		s.mu.Unlock()

		begin := time.Now()
		err := s.sweep(c, networks)
		s.mu.Lock()
		s.restUntil = time.Now().Add(min(restFactor*time.Since(begin), longestRest))
		s.mu.Unlock()
		s.health.Set(cannotSweep, "", err)
		if err == nil {
			continue
		}
		s.mu.Lock()
		s.pending.gap = true // which covers all ports
		maps.Copy(s.pending.gone, c.gone)
		maps.Copy(s.pending.servers, c.servers)
		maps.Copy(s.pending.released, c.released)
		for device, before := range c.snat {
			s.pending.snat[device] = append(before, s.pending.snat[device]...)
		}
		for vni, change := range c.services {
			for _, old := range change.before {
				s.pending.noteServices(vni, old, cmp.Or(s.services[vni], new(balance.Services)))
			}
		}
		s.mu.Unlock()
		if !loop.Sleep(s.open, sweepAgain) {
			return
		}
	}
}

func (s *sweeper) sweep(c changes, networks []Network) error {
	local, err := localPrefixes()
	if err != nil {
		return err
	}
	deleted, err := ctflow.Delete(newFlowChecker(c, networks, local).stale)
	if deleted > 0 {
		s.log.Debug("deleted conntrack entries that disagree with the NAT rules", "entries", deleted)
	}
	return err
}

// close waits for the sweeps that are due, but does not retry one that fails.
func (s *sweeper) close() {
	s.cancel()
	s.workers.Wait()
}
