package vtep

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/watchdog"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// ageLimit is how long a learned MAC is kept without a frame from it, as in IEEE 802.1D, table 7-5.
	ageLimit = 300 * time.Second
	ageEvery = 10 * time.Second
)

// Run forwards until ctx ends, and then returns nil. It returns an error if it cannot continue, for example because a
// TAP was deleted. Call it once.
func (v *VTEP) Run(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	changes, err := link.Watch(ctx, v.log)
	if err != nil {
		return fmt.Errorf("watching the underlay: %w", err)
	}
	defer func() {
		cancel()
		for range changes { // until the goroutine of Watch has ended
		}
	}()
	v.keys.Restore(v.encryptedPeers(), v.peers.ID)
	paused := map[*network]*openedTAP{}
	workers, err := v.startWorkers(g, paused)
	defer func() { err = errors.Join(err, v.endWorkers(workers)) }()
	if err != nil {
		return err
	}
	v.cfg.Store.OnRestart(func() { v.drain(workers) })
	defer v.cfg.Store.OnRestart(func() {})
	g.Go(func() error { v.awaitKeys(ctx, workers, paused); return nil })
	g.Go(func() error {
		v.cfg.Watchdog.Watch(ctx, "workers", watchdog.Worker, func() { _ = onEach(workers, func(*worker) error { return nil }) })
		return nil
	})
	g.Go(func() error { v.cfg.Watchdog.Watch(ctx, "VTEP lock", watchdog.Lock, v.syncWorkers); return nil })
	ports, sharing := loop.NewSignal(), loop.NewSignal()
	g.Go(func() error {
		repeat(ctx, changes, time.Second, func() { sharing.Notify(); v.follow(); ports.Notify() })
		return nil
	})
	g.Go(func() error { watchUnknownVNIs(ctx, &v.drops, sharing); return nil })
	g.Go(func() error { followSharing(ctx, v.port, v.hooks, sharing); return nil })
	g.Go(func() error { repeat(ctx, ports, reconcileMost, v.followGateways); return nil })
	g.Go(func() error { v.age(ctx); return nil })
	g.Go(func() error { v.flows.Run(ctx); return nil })
	if v.prober != nil {
		g.Go(func() error { return v.prober.Run(ctx) })
		g.Go(func() error { v.peers.Run(ctx, v.resize); return nil })
	}
	g.Go(func() error { v.peers.FollowFirewall(ctx); return nil })
	g.Go(func() error { v.reconcile(ctx); return nil })
	if v.cfg.Rules == nil {
		g.Go(func() error { v.rules.Run(ctx); return nil })
	}
	g.Go(func() error { v.announcer(ctx); return nil })
	g.Go(func() error { v.keys.Run(ctx, v.encryptedPeers); return nil })
	g.Go(func() error {
		if v.hooks.Run(ctx); !v.cfg.Store.Restarting() {
			emptyQueues(workers)
		}
		for _, w := range workers {
			w.halt()
		}
		return nil
	})
	return g.Wait()
}

// startWorkers creates the workers, distributes the descriptors, and starts them. Of n workers, worker i modulo n gets
// queue i of every TAP and receiver i of every endpoint. On an error it returns the workers that it made and starts
// none. It leaves the inherited TAPs of encrypted networks to awaitKeys, in paused.
func (v *VTEP) startWorkers(g *errgroup.Group, paused map[*network]*openedTAP) ([]*worker, error) {
	v.change.Lock()
	defer v.change.Unlock()
	var workers []*worker
	for i := range v.cfg.Queues {
		w, err := newWorker(v, i)
		if err != nil {
			return workers, err
		}
		workers = append(workers, w)
		for _, n := range v.networks {
			if p := n.tap.Load(); n.cfg.Sealed && p != nil && p.Inherited {
				w.networks[n.fwd], paused[n] = n, p
			} else if err := w.serve(n); err != nil {
				return workers, err
			}
		}
		for _, e := range v.endpoints {
			if err := w.listen(e); err != nil {
				return workers, err
			}
		}
	}
	for _, w := range workers {
		g.Go(w.run)
	}
	v.workers.Store(&workers)
	return workers, nil
}

// endWorkers frees workers that have ended.
func (v *VTEP) endWorkers(workers []*worker) error {
	v.change.Lock()
	defer v.change.Unlock()
	v.workers.Store(nil)
	var errs []error
	for _, w := range workers {
		errs = append(errs, w.set.Close())
	}
	return errors.Join(errs...)
}

// onWorkers makes every running worker call f between two batches, and waits until all have done so or have ended.
// Afterwards no worker is in a batch that it began before. v.change is held.
func (v *VTEP) onWorkers(f func(w *worker) error) error {
	if workers := v.workers.Load(); workers != nil {
		return onEach(*workers, f)
	}
	return nil
}

// syncWorkers waits until the current change and the current batch of each worker have ended.
func (v *VTEP) syncWorkers() {
	v.change.Lock()
	defer v.change.Unlock()
	_ = v.onWorkers(func(*worker) error { return nil })
}

func onEach(workers []*worker, f func(w *worker) error) error {
	results := make([]chan error, len(workers))
	for i, w := range workers {
		result := make(chan error, 1)
		results[i] = result
		w.do(func() error {
			result <- f(w)
			return nil
		})
	}
	var errs []error
	for i, w := range workers {
		select {
		case err := <-results[i]:
			errs = append(errs, err)
		case <-w.done:
		}
	}
	return errors.Join(errs...)
}

// followPause is the least time between two reads of links, addresses and routes. Some hosts change thousands of
// routes a minute.
const followPause = 100 * time.Millisecond

// repeat calls read at once and after each wake-up, until ctx ends or wake is closed. A read of thousands of devices takes
// long, so the pause after it grows with it, from followPause to longest.
func repeat(ctx context.Context, wake <-chan struct{}, longest time.Duration, read func()) {
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		read()
		loop.Sleep(ctx, min(max(followPause, reconcileShare*time.Since(begin)), longest))
		return loop.Idle
	})
}

// follow reads links, addresses and routes.
func (v *VTEP) follow() {
	v.change.Lock()
	defer v.change.Unlock()
	v.followRoutes()
	v.followTAPs()
	v.hooks.RepairUnderlay(time.Now(), true)
	for _, e := range v.endpoints {
		e.Retry()
	}
}

// followTAPs notes which TAPs of the host are up, because packets that the kernel redirects to others would be lost
// silently. It marks networks whose TAP is not in the desired state, or was not. v.change is held.
func (v *VTEP) followTAPs() {
	list := sync.OnceValues(link.ListDevices)
	for _, n := range v.networks {
		if n.sandbox != nil {
			continue
		}
		now, err := list()
		if err != nil {
			v.log.Debug("cannot check the TAPs", "error", err)
			return
		}
		n.fast.Tables.SetDown(!now.IsUp(n.cfg.Device))
		if v.health.Text(cannotRepair, n.cfg.Name) != "" || len(now.Faults(n.station(n.cfg.Device, n.fwd.LocalMAC, n.cfg.Addresses))) > 0 {
			v.markDirty(n)
		}
	}
}

// followGateways schedules a check of the gateway interfaces that are not in the desired state. It does not take
// v.change, because there may be thousands of devices. A concurrent change only causes a redundant check.
func (v *VTEP) followGateways() {
	if !v.hasGateways() {
		return
	}
	now, err := link.ListDevices()
	if err != nil {
		v.log.Debug("cannot check the gateway interfaces", "error", err)
		return
	}
	for _, n := range v.all() {
		if g := n.sandbox.Gateway(); g != nil && len(now.Faults(n.station(g.Device, g.MAC, g.Addresses))) > 0 {
			n.sandbox.Recheck(g.ID)
		}
	}
}

// followAddresses starts to use new underlay addresses, if they are derived and have changed. v.change is held.
func (v *VTEP) followAddresses(routesChanged bool) {
	opened, closed, err := v.moveEndpoints(routesChanged)
	if err != nil {
		v.log.Warn("this host's addresses changed, but no new underlay address works; keeping the old one", "error", err)
		return
	}
	for _, e := range opened {
		if err := v.onWorkers(func(w *worker) error { return w.listen(e) }); err != nil {
			v.log.Error("cannot receive from the new underlay address", "address", e.Local, "error", err)
			continue
		}
		v.log.Info("changed the underlay address", "address", e.Local)
	}
	for _, e := range closed { // no longer used for sending
		err := v.onWorkers(func(w *worker) error { return w.stopListening(e) })
		v.retired.Add(e.Overflow())
		if err := errors.Join(err, e.Close()); err != nil {
			v.log.Warn("cannot close the sockets of an old underlay address", "address", e.Local, "error", err)
		}
	}
}

// age removes old learned addresses.
func (v *VTEP) age(ctx context.Context) {
	for loop.Sleep(ctx, ageEvery) {
		now := uint32(v.now() / 1e9)
		for _, n := range v.all() {
			n.fast.Tables.RefreshAges()
			n.fwd.FDB.Expire(now, uint32(ageLimit/time.Second))
		}
	}
}
