package vtep

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/link"
)

// reconcile compares the tables with the configured state every reconcileEvery. If there is so much that this takes
// long, it does so less often, to use at most a twentieth of a core, but at least every reconcileMost. Without
// networks it does nothing.
const (
	reconcileEvery = 2 * time.Second
	reconcileMost  = 4 * time.Second
	reconcileShare = 20
	// reconcilePause is how long to wait for further changes, so that related ones are handled together.
	reconcilePause = 50 * time.Millisecond
)

// A check of a sandbox costs some milliseconds and wakes several threads. So it runs only when the kernel reports a
// change there: after reconcilePause, or with the next comparison of the tables if there was a check just before. As
// a safety net it also runs every lookEvery, or less often where that would cost more than a 500th of a core, but at
// least every lookMost. That limit grows with the place of a network in the list: hundreds of checks in a row would
// keep containers from starting.
const (
	lookEvery = 30 * time.Second
	lookMost  = 5 * time.Minute
	lookShare = 500
)

// attention is when to check what the kernel has of a network. Except for dirty, it is guarded by VTEP.change.
type attention struct {
	dirty    atomic.Bool    // something has changed there
	watching *link.Watching // nil: nothing reports changes
	named    bool           // the sandbox had its name at the last check
	due      time.Time      // time of the next check without any change
	again    backoff        // time of the next attempt after a failed repair
	trouble  string         // what failed, as logged; written with VTEP.mu held as well

	observed map[string]observed // containers, by ID of the attachment
	changed  map[string]bool     // those that have changed, by the same ID
}

// reconcile is the goroutine that restores the configured state.
func (v *VTEP) reconcile(ctx context.Context) {
	defer v.unwatch()
	defer v.unwatchContainers()
	wait, looked := time.Duration(0), false
	for {
		var tick <-chan time.Time
		if len(v.all()) > 0 {
			tick = time.After(wait)
		}
		dirty := v.dirty
		if looked && tick != nil {
			dirty = nil // wait for the tick, so that constant changes do not keep this goroutine busy
		}
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case <-dirty:
			select {
			case <-ctx.Done():
				return
			case <-time.After(reconcilePause):
			}
		}
		begin := time.Now()
		v.watchSandboxes()
		v.watchContainers()
		// Errors are logged for each network.
		_, looked, _ = v.reconcileOnce(begin, false)
		v.peers.Check(begin)
		wait = untilNext(begin, time.Now())
	}
}

// untilNext returns how long to wait after a comparison. Usually that is until the clock shows a whole multiple of
// reconcileEvery, when this process does all of its periodic work, so that it wakes once.
func untilNext(begin, now time.Time) time.Duration {
	if least := reconcileShare * now.Sub(begin); least > reconcileEvery {
		return min(least, reconcileMost)
	}
	return reconcileEvery - now.Sub(now.Truncate(reconcileEvery))
}

// markDirty requests a check of a network. It never blocks.
func (v *VTEP) markDirty(n *network) {
	n.attention.dirty.Store(true)
	v.wake()
}

func (v *VTEP) wake() {
	select {
	case v.dirty <- struct{}{}:
	default:
	}
}

// watchSandboxes starts to watch new sandboxes. The check that is due then finds earlier changes.
func (v *VTEP) watchSandboxes() {
	v.change.Lock()
	defer v.change.Unlock()
	for _, n := range v.networks {
		a := &n.attention
		if n.sandbox == nil || a.watching != nil {
			continue
		}
		var err error
		topic := watchTopic(n)
		if a.watching, err = n.sandbox.Watch(v.log, func() { v.markDirty(n) }); err == nil {
			delete(v.logged, topic)
			a.due = time.Time{}
		} else if v.logOnce(topic, err.Error()) {
			v.log.Warn("no change notifications from a sandbox; polling it instead", "network", n.cfg.Name, "error", err)
		}
	}
}

// unwatch stops watching the sandboxes.
func (v *VTEP) unwatch() {
	v.change.Lock()
	defer v.change.Unlock()
	for _, n := range v.networks {
		n.unwatch()
	}
	if w := v.outside.watching; w != nil {
		v.outside.watching = nil
		w.Close()
	}
}

// unwatch stops watching the sandbox. v.change is held, and the watch does not take it.
func (n *network) unwatch() {
	if w := n.attention.watching; w != nil {
		n.attention.watching = nil
		w.Close()
	}
}

func watchTopic(n *network) string { return "watch of " + n.cfg.Name }

// needsCheck reports whether to check what the kernel has of a network. v.change is held.
func (v *VTEP) needsCheck(n *network, now time.Time) bool {
	a := &n.attention
	switch {
	case v.hooks.Due(n.fast, now):
		return true
	case n.sandbox == nil:
		return a.dirty.Load() || a.again.due(now)
	}
	return a.dirty.Load() || a.watching == nil || n.lost.Load() || !now.Before(a.due) || a.again.due(now) || a.named && !n.sandbox.Named()
}

// Reconcile compares the tables of every network, and what is in its sandbox (the TAP, the bridge, and the
// containers' interfaces), with the configured state. It repairs differences and returns how many there were. You
// need not call it while Run runs, which does this by itself: see reconcileEvery.
func (v *VTEP) Reconcile() (healed int, err error) {
	healed, _, err = v.reconcileOnce(time.Now(), true)
	return healed, err
}

// reconcileOnce is Reconcile, but checks only the sandboxes that are due, unless all is set. It reports whether it
// checked any.
func (v *VTEP) reconcileOnce(now time.Time, all bool) (healed int, looked bool, err error) {
	var errs []error
	for _, n := range v.all() {
		k := n.stations.Heal(n.fwd)
		settings, did, err := v.checkNetwork(n, now, all)
		looked = looked || did
		if err != nil {
			errs = append(errs, fmt.Errorf("network %s: %w", n.cfg.Name, err))
		}
		if j := k + len(settings); j > 0 {
			n.healed.Add(uint64(j))
			healed += j
			v.log.Warn("repaired settings that something else had changed", "network", n.cfg.Name, "entries", k, "settings", strings.Join(settings, ", "))
		}
	}
	v.hooks.RepairUnderlay(now, false)
	healed += v.healRoutes(now, all)
	return healed, looked, errors.Join(errs...)
}

// checkNetwork repairs what the kernel has of a network, if that is due or if anyway is set, and schedules the next
// check.
func (v *VTEP) checkNetwork(n *network, now time.Time, anyway bool) (healed []string, looked bool, err error) {
	v.change.Lock()
	defer v.change.Unlock()
	if !slices.Contains(v.networks, n) || !anyway && !v.needsCheck(n, now) {
		return nil, false, nil
	}
	begin, a := time.Now(), &n.attention
	a.dirty.Store(false) // later changes cause another check
	healed, err = v.healKernel(n, now, anyway || !now.Before(a.due))
	if n.sandbox != nil {
		a.named = n.sandbox.Named()
		share := lookShare * time.Since(begin) * time.Duration(len(v.networks)) // assume that the other networks take as long
		a.due = now.Add(min(max(lookEvery, share), lookMost+reconcileMost*time.Duration(slices.Index(v.networks, n))))
	}
	stale := false
	for _, at := range n.attached {
		stale = stale || at.stale
	}
	if err != nil || stale {
		a.again.failed(now)
	} else {
		a.again = backoff{}
	}
	trouble := ""
	if err != nil {
		trouble = err.Error()
	}
	if err != nil && trouble != a.trouble {
		v.log.Warn("cannot repair a network's settings; will retry", "network", n.cfg.Name, "error", err)
	}
	v.mu.Lock()
	a.trouble = trouble
	v.mu.Unlock()
	return healed, true, err
}

// backoff schedules retries: after reconcileEvery, and then after twice as long each time, up to lookEvery. Its zero
// value means that nothing has failed.
type backoff struct {
	at   time.Time
	wait time.Duration
}

func (b *backoff) failed(now time.Time) {
	b.wait = min(max(2*b.wait, reconcileEvery), lookEvery)
	b.at = now.Add(b.wait)
}

func (b *backoff) due(now time.Time) bool { return b.wait > 0 && !now.Before(b.at) }

// healKernel repairs what the kernel has of a network. It checks only containers that have changed, unless thorough
// is set. It returns a few words for each repair. v.change is held.
func (v *VTEP) healKernel(n *network, now time.Time, thorough bool) (healed []string, err error) {
	if n.sandbox == nil {
		_, _ = v.hooks.Repair(n.fast, now) // only a sandbox has a transit veth that could fail
		return v.healTAP(n)
	}
	n.fwd.SetMembers(n.members) // it is cheap, and cannot be compared
	if n.lost.Load() {
		if err := v.replacePort(n); err != nil {
			return nil, err
		}
		healed = append(healed, "the TAP")
	}
	renamed, err := n.sandbox.Rename()
	if err != nil {
		return healed, err
	}
	if renamed {
		healed = append(healed, "name of the sandbox")
	}
	if remade, err := v.hooks.Repair(n.fast, now); err != nil {
		return healed, err
	} else if remade {
		healed = append(healed, "relay to the sandbox")
	}
	changed, guardErr := v.guard(n)
	if changed {
		healed = append(healed, "rules at the ports")
	}
	v.countGuarded(n)
	if redirectGateway(v, n) {
		healed = append(healed, "rules of the gateway")
	}
	repaired, err := n.sandbox.Repair(v.layout(n))
	healed = append(healed, repaired...)
	var missing link.Missing
	if errors.As(err, &missing) {
		err = nil
		if slices.Contains(missing, n.cfg.Device) {
			n.lost.Store(true) // the worker has not noticed yet; the next check replaces it
		}
	}
	if thorough { // the kernel reports no change of a sysctl
		err = errors.Join(err, n.sandbox.RestoreSysctls())
	}
	inside, insideErr := v.healContainers(n, missing, thorough)
	return append(healed, inside...), errors.Join(err, guardErr, insideErr)
}

// station returns the wanted state of a TAP that is an interface of the host.
func (v *VTEP) station(n *network) link.Station {
	return n.stationAt(n.cfg.Device, n.fwd.LocalMAC, n.cfg.Addresses)
}

func (n *network) stationAt(device string, mac addr.MAC, addresses []netip.Prefix) link.Station {
	m := n.fwd.MTU()
	s := link.Station{Device: device, MAC: mac, MTU: int(m), TxQueueLen: queueLength}
	for _, p := range addresses {
		if p.Addr().Is4() || m.CarriesIPv6() {
			s.Addresses = append(s.Addresses, p)
		}
	}
	return s
}

// healTAP repairs a TAP that is an interface of the host.
func (v *VTEP) healTAP(n *network) (healed []string, err error) {
	now, err := link.ListDevices()
	if err != nil {
		return nil, err
	}
	for _, f := range now.Faults(v.station(n)) {
		if failed := f.Mend(); failed != nil {
			err = errors.Join(err, failed)
		} else {
			healed = append(healed, f.What)
		}
	}
	return healed, err
}

// replacePort replaces a TAP that was deleted. v.change is held.
func (v *VTEP) replacePort(n *network) error {
	old := n.tap.Swap(nil) // frames for it now count as dropped, because the TAP is down
	err := v.onWorkers(func(w *worker) error { return w.unplug(n) })
	if old != nil {
		err = errors.Join(err, v.hooks.RemoveTAP(n.fast), old.Close())
	}
	if err != nil {
		return err
	}
	if err := v.openPort(n); err != nil {
		return err
	}
	n.lost.Store(false)
	err = v.up(n, "")
	if err == nil {
		err = v.onWorkers(func(w *worker) error { return w.serve(n) })
	}
	if err != nil {
		n.lost.Store(true) // nobody reads the new one
	}
	return err
}
