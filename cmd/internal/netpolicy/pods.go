package netpolicy

import (
	"fmt"
	"log/slog"
	"sync"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
)

var podsCheck = &health.Check{
	Level:    slog.LevelWarn,
	Message:  "cannot update the rules of NetworkPolicies; will retry",
	Resolved: "updated the rules of NetworkPolicies",
	Name:     "policy_rules",
	Loss:     true,
	Effect:   "the former rules stay in force, and new pods do not start",
	Remedy:   "load the kernel modules nf_tables and nft_ct, and restart this node's overlayd pod",
}

// Pods is the daemon's side of the file.
type Pods struct {
	File   string
	Rules  *ruleset.Applier // nil: the daemon leaves the host's network alone
	Health *health.Tracker

	mu       sync.Mutex
	compiled *policy.Incremental // what is in force; nil at first, and after a failure
	read     position            // of compiled
	world    *policy.World       // what is in force; nil = it has to be copied from compiled
}

// Reload makes the kernel enforce the file, and returns its revision, or 0. If the file is missing or damaged, the rules stay.
func (p *Pods) Reload() (revision uint64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer func() { p.Health.Set(podsCheck, "", err) }()
	u, err := readPods(p.File, p.read)
	if err != nil {
		return 0, fmt.Errorf("reading the NetworkPolicies from %s: %w", p.File, err)
	}
	if u == nil || p.Rules == nil {
		return 0, nil
	}
	if u.world != nil {
		err = p.replace(u.state())
	} else if len(u.changes) > 0 {
		err = p.change(u.changes)
	}
	if err != nil {
		p.compiled, p.read = nil, position{}
		return 0, err
	}
	p.read = u.next
	return p.read.revision, nil
}

// replace takes one transaction, so the kernel never has the older states of a journal.
func (p *Pods) replace(s *policy.State) error {
	before, after := p.inForce(), s.World()
	u := policy.Update{Reset: true}
	if before != nil {
		u.Released, u.Assigned = policy.Released(before, after), policy.Released(after, before)
	}
	p.compiled = policy.NewIncremental(s)
	if err := p.Rules.SetPods(p.compiled, u); err != nil {
		return err
	}
	p.world = after
	return nil
}

func (p *Pods) change(changes []policy.Change) error {
	u, undo := p.compiled.Apply(changes...)
	p.world = nil
	err := p.Rules.SetPods(p.compiled, u)
	if err != nil {
		p.compiled.Apply(undo...)
		p.world = p.compiled.World()
	}
	return err
}

// World returns what is in force, or nil. The caller must not modify it.
func (p *Pods) World() *policy.World {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.inForce()
}

func (p *Pods) inForce() *policy.World {
	if p.world == nil && p.compiled != nil {
		p.world = p.compiled.World()
	}
	return p.world
}
