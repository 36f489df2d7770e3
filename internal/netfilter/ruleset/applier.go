package ruleset

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

const (
	// checkEvery is the interval for changes that cause no notification.
	checkEvery = 30 * time.Second
	retryAfter = 2 * time.Second // and twice as long after each further failure
	// The pause after a repair is share times its duration, and at least minPause. That bounds the CPU use against a program that keeps
	// deleting the rules.
	share, minPause, maxPause = 5, 20 * time.Millisecond, time.Second
)

var cannotRouteReplies = &health.Check{
	Level:   slog.LevelWarn,
	Once:    true,
	Message: "cannot route the replies of published ports by the host's routing rules; will retry",
}

// Applier keeps the host's rules and routes in line with a Spec. Each Set method replaces one part of the Spec, and returns when the
// kernel has it. After an error the kernel has that part's old rules, and Run retries. The Applier keeps the arguments.
type Applier struct {
	log    *slog.Logger
	health *health.Tracker
	wake   loop.Signal
	flows  *sweeper

	mu      sync.Mutex // held during a pass
	spec    Spec       // without Networks
	bridged []Network
	routed  map[uint32]*Network
	pods    enforce.Incremental // it owns spec.Pods
	// known has the parts that were set. With pruned, all routed parts are known except those that it lists as false.
	known  map[part]bool
	pruned bool

	inherited inheritance
	// inheritedServices are the keys of the previous process's balance.AddressSets, until its rules are replaced.
	inheritedServices []string
	// sweepIsDue means that the sweeper must check the flows even if the rules do not change. The previous process may have ended before
	// its own sweep.
	sweepIsDue bool

	table       Table
	wrote       bool           // the last transaction has succeeded
	ruleErrors  map[part]error // of the last attempt
	routeErrors map[part]error
	noRoutes    bool // the last dump found none of this package, and none were added since
	retry       loop.Backoff
	repairs     int
	checking    bool // Run has a timer
}

// New returns an Applier that knows no part yet. Call Run, and Close afterwards.
func New(log *slog.Logger) *Applier {
	a := &Applier{
		log:        log,
		health:     health.New(log),
		wake:       loop.NewSignal(),
		flows:      newSweeper(log),
		routed:     map[uint32]*Network{},
		known:      map[part]bool{},
		ruleErrors: map[part]error{},
	}
	a.retry = loop.Backoff{Min: retryAfter, Max: checkEvery}
	a.table.Changed = a.wake.Notify
	return a
}

// SetBridged sets all bridged networks.
func (a *Applier) SetBridged(networks []Network, noTransit Families) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	routes := !a.known[bridgedPart] || (len(networks) == 0) != (len(a.bridged) == 0) // only Uplinks depend on them
	a.sweepIsDue = a.sweepIsDue || !a.known[bridgedPart]
	a.bridged, a.spec.NoTransit = networks, noTransit
	return a.set(bridgedPart, routes)
}

// SetRouted sets one routed network. nil removes it.
func (a *Applier) SetRouted(vni uint32, n *Network) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := routedPart(vni); a.known[p] && a.err(p) == nil && reflect.DeepEqual(a.routed[vni], n) {
		a.writeRoutes(a.whole()) // the kernel silently deletes the routes of a device that goes down
		return a.err(p)
	}
	a.sweepIsDue = a.sweepIsDue || !a.known[routedPart(vni)]
	a.routed[vni] = n
	if n == nil {
		delete(a.routed, vni)
	}
	return a.set(routedPart(vni), true)
}

// PruneRouted removes the routed networks of an earlier process that were not set and are not in keep.
func (a *Applier) PruneRouted(keep []uint32) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, vni := range keep {
		if p := routedPart(vni); !a.known[p] {
			a.known[p] = false
		}
	}
	a.pruned = true
	return a.set(routedPrefix, true)
}

// SetServices sets Spec.Services.
func (a *Applier) SetServices(services map[uint32]*balance.Services) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.known[servicesPart] {
		a.inheritedServices = a.table.serviceAddresses()
	}
	update(a, servicesPart, &a.spec.Services, services)
	return a.err(servicesPart)
}

// SetCluster sets what the host protects whether or not it has containers. The routes do not need nftables, so they
// have their own error.
func (a *Applier) SetCluster(c Cluster) (rules, routes error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	update(a, clusterPart, &a.spec.Cluster, c)
	return a.ruleErrors[clusterPart], a.routeErrors[clusterPart]
}

// Inherits reports whether Cluster.Inherit keeps a subnet closed, or may do so once the routes can be read.
func (a *Applier) Inherits() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.inherited.applies(&a.spec.Cluster)
}

// SetUnderlay sets the interfaces by which traffic for other nodes may leave. Other packets are dropped and counted, so a sender gets
// EPERM. The rule does not see the fast path.
func (a *Applier) SetUnderlay(u Underlay) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	update(a, underlayPart, &a.spec.Underlay, u)
	return a.err(underlayPart)
}

// SetPods sets the network policy of Kubernetes. u says how it has changed since the last call. The connections of released addresses
// are forgotten in the background.
func (a *Applier) SetPods(c *policy.Incremental, u policy.Update) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	var edited []nft.Set
	a.spec.Pods, edited = a.pods.Update(c, u)
	if c.Filter() == nil {
		u.Released = nil
	}
	defer a.flows.release(u.Released, u.Assigned)
	if u.Reset || u.Rules || a.err(policyPart) != nil {
		return a.set(policyPart, false)
	}
	if len(edited) == 0 {
		return nil
	}
	written := a.table.writeSets(edited)
	if !written {
		return a.set(policyPart, false)
	}
	return nil
}

// update sets a field of the Spec, unless it has that value.
func update[T any](a *Applier, p part, field *T, value T) {
	if !a.known[p] || !reflect.DeepEqual(*field, value) {
		*field = value
		_ = a.set(p, p == clusterPart) // the caller reads the errors
	}
}

func (a *Applier) set(p part, routes bool) error {
	a.known[p] = true
	delete(a.ruleErrors, p)
	if active := a.pass(routes); active && !a.checking || a.err(p) != nil {
		a.wake.Notify()
	}
	return a.err(p)
}

func (a *Applier) err(p part) error { return errors.Join(a.ruleErrors[p], a.routeErrors[p]) }

// BridgedFailed reports whether the rules of the bridged networks are out of date. SetBridged says why.
func (a *Applier) BridgedFailed() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.err(bridgedPart) != nil
}

// TakeRepairs returns how often rules or routes were restored since its last call.
func (a *Applier) TakeRepairs() (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n, a.repairs = a.repairs, 0
	return n
}

func (a *Applier) isKnown(p part) bool {
	known, listed := a.known[p]
	return known || !listed && a.pruned && p.isRouted()
}

func (a *Applier) whole() *Spec {
	s := a.spec
	s.Networks = slices.Clip(a.bridged)
	for _, vni := range slices.Sorted(maps.Keys(a.routed)) {
		s.Networks = append(s.Networks, *a.routed[vni])
	}
	return &s
}

// pass makes the kernel match the known parts, and their routes only if routes is set. It reports whether there is anything to maintain.
func (a *Applier) pass(routes bool) (active bool) {
	s := a.whole()
	if len(s.Networks) > 0 || a.pruned {
		a.known[uplinksPart] = true
	}
	if routes {
		a.writeRoutes(s)
		a.spec.Uplinks = s.Uplinks
	}
	active = a.writeRules(s) || len(s.Cluster.Encrypted) > 0 || a.inherited.applies(&s.Cluster)
	a.health.Set(cannotRouteReplies, "", a.err(uplinksPart)) // no caller sets that part
	return active
}

// writeRoutes reads the Uplinks into s, and writes its routes. A dump takes long on a router, so a host without routes skips it.
func (a *Applier) writeRoutes(s *Spec) {
	have, foreign, err := readRouting(!a.noRoutes || len(s.routes().routes) > 0)
	if err != nil {
		a.routeErrors = map[part]error{}
		for p := range a.known {
			a.routeErrors[p] = err
		}
		delete(a.routeErrors, bridgedPart) // these have no routes
		delete(a.routeErrors, servicesPart)
		delete(a.routeErrors, policyPart)
		delete(a.routeErrors, vpnPart)
		return
	}
	s.Uplinks, s.steeringPriority = foreign.uplinks, foreign.steeringPriority
	s.Cluster.Encrypted = a.inherited.extend(&s.Cluster, &have)
	want := s.routes()
	if !HasIPv6() {
		want = want.withoutIPv6()
	}
	change := diffRouting(have, want, a.isKnown)
	a.routeErrors = change.apply()
	a.noRoutes = len(want.routes) == 0 && !slices.ContainsFunc(have.routes, func(r route) bool {
		p, _ := r.part()
		return p != reservedPart
	})
}

// writeRules writes all parts in one transaction. If that fails it writes them one by one, because a kernel may lack what one of them
// needs. A part that has failed is left out until it is set again or retried.
func (a *Applier) writeRules(s *Spec) (active bool) {
	include := func(p part) bool { return a.isKnown(p) && a.ruleErrors[p] == nil }
	want, wrote := s.rules(include), a.wrote
	changed, err := a.table.write(want, include)
	a.wrote = err == nil
	if err != nil {
		changed = a.writeEachPart(s, include) || changed
	}
	// A failed transaction also counts as an interruption, because the table is read again. That alone does not mean that rules were lost.
	bothSucceeded := wrote && a.wrote
	gap := a.table.Interrupted() && (changed || bothSucceeded)
	if changed && gap && bothSucceeded {
		a.log.Warn("restored the NAT rules for containers, which something else had changed")
		a.repairs++
	}
	flowsMayBeStale := changed || gap || !wrote || a.sweepIsDue
	if flowsMayBeStale && a.knowsBridged() {
		a.flows.update(s.Networks, gap)
		a.sweepIsDue = false
	}
	if a.ruleErrors[servicesPart] == nil {
		a.flows.updateServices(s.Services, gap)
		a.flows.removeServices(balance.Removed(a.inheritedServices, slices.Collect(maps.Values(s.Services))...))
		a.inheritedServices = nil
	}
	active = len(want.Chains) > 0
	if !active { // stop watching
		_ = a.table.Close() // nothing is pending
		a.wrote = false
	}
	return active
}

// knowsBridged reports whether the Spec has the bridged networks of the kernel's rules. Without them, a sweep would take the flows
// into those networks for egress that lacks SNAT. SetBridged makes up for the sweeps that wait for it.
func (a *Applier) knowsBridged() bool {
	if a.known[bridgedPart] {
		return a.ruleErrors[bridgedPart] == nil
	}
	return !a.table.hasBridged()
}

// writeEachPart writes each included part in a transaction of its own, and records the errors in a.ruleErrors.
func (a *Applier) writeEachPart(s *Spec, include func(part) bool) (changed bool) {
	for p := range a.known {
		only := func(q part) bool { return q == p && include(p) }
		rules := s.rules(only)
		did, err := a.table.write(rules, only)
		changed = changed || did
		if err == nil || !include(p) {
			continue
		}
		if len(rules.Chains) == 0 && nft.Unsupported(err) { // a kernel without nftables has no rules to remove
			continue
		}
		a.ruleErrors[p] = err
	}
	return changed
}

// Check restores what other programs have changed, and retries what has failed. It returns when the next check is due.
func (a *Applier) Check() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.known) == 0 {
		return loop.Idle
	}
	clear(a.ruleErrors)
	a.checking = a.pass(true)
	for p := range a.known {
		if err := a.err(p); err != nil && !nft.Unsupported(err) {
			return a.retry.Fail(time.Now())
		}
	}
	a.retry.Reset()
	if !a.checking {
		return loop.Idle
	}
	return loop.UntilWhole(time.Now(), checkEvery)
}

// Run calls Check when the rules or routes may have changed, until ctx ends.
func (a *Applier) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		if err := watchRouting(ctx, a.wake.Notify); err != nil {
			a.log.Warn("cannot watch the routes of this host; checking them periodically", "error", err, "interval", checkEvery)
		}
	})
	loop.Run(ctx, a.wake, func() time.Duration {
		begin := time.Now()
		next := a.Check()
		loop.Sleep(ctx, min(max(share*time.Since(begin), minPause), maxPause))
		return next
	})
}

// Close leaves the rules and routes in place. It waits for the sweeps that are due.
func (a *Applier) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.flows.close()
	return a.table.Close()
}
