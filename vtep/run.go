package vtep

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/supervise/watchdog"
	"github.com/overlayd/overlayd/vtep/link"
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
	v.keys.Restore(v.list.encryptedPeers(), v.peers.ID)
	inboxes := &inboxes{nameOf: v.peers.NameOf, counters: &v.counters}
	defer func() { err = errors.Join(err, inboxes.close()) }()
	var paused map[*network]*openedTAP
	v.locked(func() { paused, err = v.workers.start(g, v.list.all(), v.sockets.all()) })
	if err != nil {
		return err
	}
	defer v.locked(func() { err = errors.Join(err, v.workers.end()) })
	v.cfg.Store.OnRestart(v.workers.drain)
	defer v.cfg.Store.OnRestart(func() {})
	hasKeys := func(n *network) bool { return v.keys.CanSeal(v.list.peersOf(n), v.list.encryptedPeers()) }
	g.Go(func() error { v.workers.awaitKeys(ctx, paused, hasKeys); return nil })
	g.Go(func() error { v.cfg.Watchdog.Watch(ctx, "workers", watchdog.Worker, v.workers.sync); return nil })
	g.Go(func() error {
		v.cfg.Watchdog.Watch(ctx, "VTEP lock", watchdog.Lock, func() { v.locked(v.workers.sync) })
		return nil
	})
	g.Go(func() error { return inboxes.open(v.cfg.Connections, v.workers.list()) })
	ports, sharing := loop.NewSignal(), loop.NewSignal()
	g.Go(func() error {
		repeat(ctx, changes, time.Second, func() { sharing.Notify(); v.reconciler.follow(); ports.Notify() })
		v.locked(v.reconciler.followBridges) // the next process needs the last state
		return nil
	})
	g.Go(func() error { watchUnknownVNIs(ctx, &v.counters.drops, sharing); return nil })
	g.Go(func() error { followSharing(ctx, v.port, v.hooks, sharing, v.cfg.SharingChanged); return nil })
	g.Go(func() error { repeat(ctx, ports, reconcileMost, v.reconciler.followGateways); return nil })
	g.Go(func() error { v.list.age(ctx, v.clock, v.expirePieces); return nil })
	g.Go(func() error { v.symmetric.Run(ctx); return nil })
	g.Go(func() error { v.flows.Run(ctx); return nil })
	if v.peers.Prober != nil {
		g.Go(func() error { return v.peers.Prober.Run(ctx) })
		resize := func() { v.peers.Resize(v.mtus.follow) }
		g.Go(func() error { v.peers.Run(ctx, func() { v.locked(resize) }); return nil })
	}
	g.Go(func() error { v.peers.FollowFirewall(ctx); return nil })
	g.Go(func() error { v.reconciler.run(ctx); return nil })
	if v.cfg.Rules == nil {
		g.Go(func() error { v.rules.Run(ctx); return nil })
	}
	g.Go(func() error { v.announcer.run(ctx); return nil })
	g.Go(func() error { v.keys.Run(ctx, v.list.encryptedPeers, v.peers.TellKeyless); return nil })
	g.Go(func() error {
		v.hooks.Run(ctx)
		if !v.cfg.Store.Restarting() {
			v.workers.emptyQueues()
		}
		v.workers.halt()
		return nil
	})
	return g.Wait()
}

// expirePieces counts the split datagrams that have stayed incomplete.
func (v *VTEP) expirePieces() {
	v.tables.ExpirePieces(v.clock.now(), &v.counters.drops, v.counters.samples)
}
