package balancer

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
)

// reportAbsent marks this host's replicas as unready while their containers have not started since the boot, until ctx ends.
// Other hosts use them again as soon as this daemon answers, which is before any container runtime starts.
func reportAbsent(ctx context.Context, cp ipam.Cluster, table *endpoint.Table, log *slog.Logger) {
	// The set only shrinks. It includes those that the previous process has marked.
	pending := slices.DeleteFunc(table.All(), func(r *endpoint.Record) bool {
		return r.Link != endpoint.Absent && !cp.Tables().Endpoint(r.ID).GetContainer().GetUnready()
	})
	loop.Until(ctx, time.Second, func() bool {
		pending = slices.DeleteFunc(pending, func(r *endpoint.Record) bool {
			return reportPresence(ctx, cp, table, r, log)
		})
		return len(pending) == 0
	})
}

// reportPresence marks one replica as unready while its container is absent, and as ready afterwards. done means that the container
// is back or removed, and needs no further report.
func reportPresence(ctx context.Context, cp ipam.Cluster, table *endpoint.Table, r *endpoint.Record, log *slog.Logger) (done bool) {
	current := table.Get(r.ID)
	if current == nil {
		return true
	}
	e, n := cp.Tables().Endpoint(r.ID), cp.Tables().Network(r.Network)
	if e == nil {
		return false // the cluster's state from disk may be too old to have it
	}
	c := cmp.Or(e.Container, new(statev1.Container))
	absent := current.Link == endpoint.Absent || current.Vacated()
	balanced := len(state.ServicesOf(e)) > 0 && (n.GetServiceAddresses() || n.GetIngress())
	switch {
	case c.Unready == absent: // the cluster is up to date
		return !absent
	case !absent && c.Name != "": // the reconciler reports the health of Docker's containers
		return true
	case absent && !balanced: // no service sends connections to it
		return false
	}
	c.Unready = absent
	update := &statev1.UpdateEndpoint{Id: e.Id, Container: c}
	if _, err := cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}}); err != nil {
		log.Debug("cannot report the state of a replica yet", "endpoint", e.Id, "error", err)
	}
	return false
}
