package balancer

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// keepUnused is how long an alias keeps its service address without replicas. Clients such as nginx resolve a name only once.
const keepUnused = time.Hour

// expiry tracks alias services without replicas. It maps the record ID to the time when the service became unused.
type expiry map[string]time.Time

// due takes all services, and returns the IDs of those to delete.
func (e expiry) due(now time.Time, all []catalog.Service) (ids []string) {
	before := maps.Clone(e)
	clear(e)
	for _, s := range all {
		if s.Swarm != "" || len(s.Replicas) > 0 {
			continue
		}
		e[s.ID] = cmp.Or(before[s.ID], now)
		if now.Sub(e[s.ID]) >= keepUnused {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// expire deletes unused services while this node is a manager, until ctx ends.
func expire(ctx context.Context, cp ipam.Cluster, c *catalog.Catalog, log *slog.Logger) {
	for unused := (expiry{}); loop.Sleep(ctx, time.Minute); {
		self, _ := cp.Self()
		if len(c.Networks()) == 0 || cp.Tables().Node(self).GetRole() != statev1.Role_ROLE_MANAGER || cp.Fresh(ctx) != nil {
			clear(unused)
			continue
		}
		var all []catalog.Service
		for _, id := range c.Networks() {
			all = append(all, c.Services(cp.Tables().Network(id))...)
		}
		for _, id := range unused.due(time.Now(), all) {
			remove := &statev1.RemoveEndpoint{Id: id}
			if _, err := cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: remove}}); err != nil {
				log.Debug("cannot delete an unused service yet", "service", id, "error", err)
			}
		}
	}
}
