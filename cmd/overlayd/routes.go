package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/unreachable"
	"github.com/overlayd/overlayd/cmd/overlayd/names"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// routesEvery is the interval for changes that cause no event, such as a new resolver.
	routesEvery = 30 * time.Second
	// routesPause is the minimum time between reconciliations, in case another program keeps changing the routes.
	routesPause = 20 * time.Millisecond
)

var routesCheck = &health.Check{
	Name: "encrypted_routes", Level: slog.LevelError, Once: true, Message: "cannot update the routes of encrypted subnets; will retry",
	Effect: "packets for these subnets may leave in clear text by the default route",
	Remedy: "run overlayd with CAP_NET_ADMIN, on a kernel with policy routing",
}

// encryptedRoutes keeps the host's unreachable routes in line with the encrypted networks of the cluster.
type encryptedRoutes struct {
	cp      *controlplane.Node
	log     *slog.Logger
	wake    loop.Signal
	health  *health.Tracker
	active  bool // there are routes to maintain
	cleaned bool // the routes of an earlier daemon have been reconciled
}

// newEncryptedRoutes installs the routes from the local replica. This must precede the readiness notification, after
// which Docker starts containers.
func newEncryptedRoutes(cp *controlplane.Node, log *slog.Logger) *encryptedRoutes {
	r := &encryptedRoutes{cp: cp, log: log, wake: loop.NewSignal(), health: health.New(log)}
	r.reconcile()
	return r
}

// Run maintains the routes until ctx ends, and leaves them in place.
func (r *encryptedRoutes) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { r.watchState(ctx) })
	watching.Go(func() {
		if err := unreachable.Watch(ctx, r.wake.Notify); err != nil {
			r.log.Warn("cannot watch the routes of encrypted subnets; checking them periodically", "error", err, "interval", routesEvery)
		}
	})
	for ctx.Err() == nil {
		wait := loop.Idle
		if r.active {
			wait = routesEvery
		}
		loop.Wait(ctx, r.wake, wait) // after ctx has ended it reconciles once more: the node may have left just now
		r.reconcile()
		time.Sleep(routesPause)
	}
	return nil
}

func (r *encryptedRoutes) watchState(ctx context.Context) {
	w := r.cp.Watch()
	defer w.Close()
	for {
		u, err := w.Next(ctx)
		if err != nil {
			return // ctx has ended
		}
		if u.Replaced || slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool {
			return d.Network.GetEncrypted() || d.RemovedNetwork != "" || d.Node != nil
		}) {
			r.wake.Notify()
		}
	}
}

func (r *encryptedRoutes) reconcile() {
	t := r.cp.Tables()
	if self, _ := r.cp.Self(); self != "" && t.Index() == 0 {
		return // a member that lost its replica keeps its routes until it has fetched the state
	}
	subnets := encryptedSubnets(t.Networks())
	if len(subnets) == 0 && !r.active && r.cleaned {
		return
	}
	err := unreachable.Set(subnets, names.HostResolvers())
	r.active, r.cleaned = len(subnets) > 0 || err != nil, true
	if err != nil {
		err = fmt.Errorf("cannot update the routes of encrypted subnets: %w", err)
	}
	r.health.Set(routesCheck, "", err, "retry", routesEvery)
}

// findings reports a failure to doctor. r may be nil.
func (r *encryptedRoutes) findings() []*overlaydv1.Finding {
	if r == nil {
		return nil
	}
	return api.FindingsOf(r.health.Problems())
}

func encryptedSubnets(networks []*statev1.Network) []netip.Prefix {
	var out []netip.Prefix
	for _, n := range networks {
		if n.Encrypted && n.Docker == nil { // hosts are not on the networks that Docker creates
			out = append(out, convert.Prefixes(n.Subnets)...)
		}
	}
	return out
}

// installRoutes implements --routes-only. It installs the routes from the replica in dataDir.
func installRoutes(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	t, err := controlplane.ReadCopy(dataDir)
	if err != nil || t.Index() == 0 {
		return err
	}
	return unreachable.Set(encryptedSubnets(t.Networks()), names.HostResolvers())
}
