package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link"
)

// A check covers only what the kernel has reported as changed, so its cost does not depend on the number of containers. A full
// check is the safety net. Containers change their interfaces, and so do DHCP clients, network managers and people.

// Gone is the Problem of an interface that no longer exists.
const Gone = "the container's interface is gone, or the container: attach it again, or detach it"

// A failed check is retried after retryMin, and then less and less often.
const retryMin, retryMax = 2 * time.Second, 30 * time.Second

// maxChanges bounds the changes that wait. With more, all ports are checked.
const maxChanges = 1024

// pending is what the next check has to cover.
type pending struct {
	all        bool // every port, and the rules
	quiet      bool // differences are due to a restart, and are not reported
	changes    map[link.Change]bool
	containers map[string]bool
}

// schedule adds to the next check.
func (s *Sandbox) schedule(add func(*pending)) {
	s.mu.Lock()
	if s.pending.changes == nil {
		s.pending.changes, s.pending.containers = map[link.Change]bool{}, map[string]bool{}
	}
	add(&s.pending)
	s.mu.Unlock()
	s.host.Wake()
}

// Recheck schedules a check of the container's end of an interface.
func (s *Sandbox) Recheck(id string) { s.schedule(func(p *pending) { p.containers[id] = true }) }

// watch subscribes to changes in the sandbox. It schedules a full check after a new subscription, or if full is set.
func (s *Sandbox) watch(full bool) {
	s.work.Lock()
	defer s.work.Unlock()
	w := s.watching
	if w == nil && !s.closed {
		var err error
		w, err = s.WatchChanges(s.host.Log, func(c link.Change) {
			s.schedule(func(p *pending) {
				p.all = p.all || c.All || len(p.changes) >= maxChanges
				if !p.all {
					p.changes[c] = true
				}
			})
		})
		s.host.Health.Set(unwatched, s.cfg.Network, err, "network", s.cfg.Network)
		full = full || err == nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watching = w
	if full {
		s.checked = time.Time{}
	}
}

// unwatch ends the subscription. s.work is held.
func (s *Sandbox) unwatch() {
	if s.watching != nil {
		s.watching.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.watching = nil
	}
}

// Due reports whether Check has work, and whether the full-check interval every has elapsed.
func (s *Sandbox) Due(now time.Time, every time.Duration) (due, full bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	p := &s.pending
	full = now.Sub(s.checked) >= every
	scheduled := p.all || len(p.changes)+len(p.containers) > 0
	if full || scheduled || s.watching == nil || s.retry.Due(now) {
		return true, full
	}
	lostName := s.named && !s.Named()
	return lostName, false
}

// Check repairs what may have changed, or everything if full is set. It describes each repair, and reports whether the
// TAP is missing.
func (s *Sandbox) Check(ctx context.Context, now time.Time, full bool) (repaired []string, noTAP bool, err error) {
	var p pending
	s.mu.Lock()
	p, s.pending = s.pending, p // later changes cause another check
	p.all = p.all || full || s.watching == nil || s.retry.Due(now)
	if full {
		s.checked = now
	}
	s.mu.Unlock()
	repaired, missing, err := s.checkBridge(&p, full)
	if p.quiet {
		repaired = nil
	}
	stale := false
	for _, i := range s.All() {
		lostPort := i.Problem != Gone && slices.Contains(missing, i.port)
		needsCheck := full || p.containers[i.ID] || i.stale || lostPort
		if ctx.Err() == nil && needsCheck {
			more, failed := s.checkContainer(i.ID)
			repaired, err = append(repaired, more...), errors.Join(err, failed)
			i = cmp.Or(s.Get(i.ID), i)
		}
		stale = stale || i.stale
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.named = s.Named()
	if err != nil || stale {
		s.retry.Fail(now)
	} else if p.all {
		s.retry.Reset()
	}
	return repaired, slices.Contains(missing, s.cfg.TAP), err
}

// checkBridge repairs the sandbox's side: its name, the rules, the bridge and the ports that have changed.
func (s *Sandbox) checkBridge(p *pending, full bool) (repaired []string, missing link.Missing, err error) {
	s.work.Lock()
	defer s.work.Unlock()
	if s.closed {
		return nil, nil, nil
	}
	note := func(did bool, what string) {
		if did {
			repaired = append(repaired, what)
		}
	}
	renamed, err := s.Rename()
	note(renamed, "name of the sandbox")
	ports := s.All()
	if p.all {
		written, failed := s.guard(ports)
		err = errors.Join(err, failed)
		note(written, "rules at the ports")
		note(s.redirectGateway(), "rules of the gateway")
	} else {
		ports = slices.DeleteFunc(ports, func(i *Interface) bool {
			return !p.changes[link.Change{Device: i.port}] && !p.changes[link.Change{MAC: i.MAC}] &&
				!slices.ContainsFunc(i.Permit.MACs, func(m addr.MAC) bool { return p.changes[link.Change{MAC: m}] })
		})
	}
	if p.all || len(p.changes) > 0 {
		more, absent, failed := s.repairPorts(ports)
		repaired, missing, err = append(repaired, more...), absent, errors.Join(err, failed)
	}
	written, failed := s.Filter.check(p)
	err = errors.Join(err, failed, s.checkForeign(p, ports))
	note(written, "rules of network policy")
	if full { // the kernel reports no change of a sysctl
		err = errors.Join(err, s.RestoreSysctls(), s.Filter.restoreSysctls())
	}
	return repaired, missing, err
}

// checkContainer repairs the container's end of an interface. The error is about the sandbox's end: Interface.Problem has
// the others.
func (s *Sandbox) checkContainer(id string) (repaired []string, err error) {
	s.work.Lock()
	defer s.work.Unlock()
	old := s.attached[id]
	if old == nil || s.closed {
		return nil, nil
	}
	repaired, err = s.RepairHostEnd(id, old.Router)
	next := *old
	got, _ := s.refresh(&next, Trust)
	s.put(id, &next)
	if got.Made {
		got.Repaired, err = []string{"the interface " + got.Interface}, errors.Join(err, s.plug(&next))
		s.cfg.Changed(id, true)
	} else if next.tag() != old.tag() {
		err = errors.Join(err, s.SetTag(id, next.tag()))
	}
	if old.adopted {
		return nil, err
	}
	for _, what := range got.Repaired {
		repaired = append(repaired, what+" in "+old.title())
	}
	return repaired, err
}

func (i *Interface) title() string { return cmp.Or(i.Name, "endpoint "+i.ID) }

// refresh brings the container's end of an interface to its desired state, if the container is still where it was. It records the
// outcome in i, which is not published yet. s.work is held.
func (s *Sandbox) refresh(i *Interface, mode Mode) (got link.Connected, err error) {
	if i.Handover {
		got, err = s.Resize(i.NetNS, s.veth(i))
	} else {
		got, err = s.restore(i, mode)
	}
	if !i.stale && (errors.Is(err, link.ErrNoNamespace) || i.Handover && errors.Is(err, link.ErrMoved)) {
		return got, err // the interface is elsewhere, but needs no update
	}
	stale := i.stale
	i.stale, i.adopted, i.Problem, i.trouble = false, false, "", ""
	switch {
	case errors.Is(err, link.ErrNotConnected):
		i.Problem = Gone
	case errors.Is(err, errOtherContainer):
		i.stale, i.Problem = stale, err.Error()
	case errors.Is(err, link.ErrMoved) && !i.Handover:
		i.trouble = "its interface was moved to another network namespace: move it back, or attach it again"
	case err != nil:
		i.stale, i.trouble = true, "cannot update the container's interface: "+err.Error()
	default:
		i.took(got)
		i.MTU, i.given, i.lacks, i.stale = s.mtu, got.Given, got.Lacks, got.Lacks
		if configured := len(got.Given.Addresses) > 0; configured {
			i.offered = false
		}
		if got.Down && !i.offered { // a runtime moves the interface first, and sets it up last
			i.trouble = fmt.Sprintf("its interface %s is down: run `%s ip link set %s up`",
				got.Interface, Enter(i.NetNS), printable.Shell(got.Interface))
		}
	}
	if i.Problem != "" && i.trouble != "" {
		i.Problem += "; "
	}
	i.Problem += i.trouble
	return got, err
}

var errOtherContainer = errors.New("leads to another container now")

// restore repairs an interface in the namespace that it was attached in, and creates it again if only the interface is gone. The
// namespace of an adopted interface is known once the veth is found to end there.
func (s *Sandbox) restore(i *Interface, mode Mode) (got link.Connected, err error) {
	ns, err := link.OpenNamespace(i.NetNS)
	if err == nil {
		defer ns.Close()
		if i.ns == 0 {
			if err := s.EndsIn(ns, i.ID); err != nil {
				return got, err
			}
			i.ns = ns.ID()
		}
		if ns.ID() == i.ns {
			v := s.veth(i)
			v.Interface = cmp.Or(i.Interface, i.Device)
			got, err = s.Restore(ns, v)
			if got.Down && mode == Verify { // somebody asks for the interface, so it is no longer down on purpose
				return s.Connect(ns, v, false)
			}
			return got, err
		}
		err = fmt.Errorf("%s %w", i.NetNS, errOtherContainer)
	} else if !errors.Is(err, link.ErrNoNamespace) {
		return got, err
	}
	if there, lerr := s.Has(i.ID); lerr == nil && !there {
		return got, link.ErrNotConnected
	}
	return got, err
}

// Enter returns the shell prefix that runs a command in a network namespace.
func Enter(nameOrPath string) string {
	if strings.Contains(nameOrPath, "/") {
		return "nsenter --net=" + printable.Shell(nameOrPath)
	}
	return "ip netns exec " + printable.Shell(nameOrPath)
}

// Troubles describes the problems of containers that need an operator.
func (s *Sandbox) Troubles() string {
	const most = 3
	var all []string
	for _, i := range s.All() {
		if i.trouble != "" {
			all = append(all, i.title()+": "+i.trouble)
		}
	}
	slices.Sort(all)
	if more := len(all) - most; more > 0 {
		all = append(all[:most], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(all, "; ")
}
