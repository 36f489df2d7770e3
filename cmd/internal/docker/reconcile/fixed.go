package reconcile

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// The managers do not know the fixed addresses of containers that are not running. A service that has one moves when the container
// starts, but by then clients may have cached it. So a new service is moved at once. An older one stays as long as it can.

// A service counts as new for newTime, and for maxAddresses: in a small subnet, every free address may be a fixed one.
const newTime, maxAddresses = 10 * time.Second, 4

// fixedState has the new services of the cluster, and the containers of this engine that are not running.
type fixedState struct {
	services []*statev1.Endpoint
	stopped  []stoppedContainer
}

type stoppedContainer struct {
	NetworkSettings struct {
		Networks map[string]struct { // by name; a container that has never run has no IDs
			IPAMConfig struct{ IPv4Address, IPv6Address string }
		}
	}
}

// fixedAddress is an address that a service has to leave.
type fixedAddress struct {
	network string // ID
	ip      netip.Addr
}

// newServices remembers which services have just got an address. The zero value is ready for use.
type newServices struct {
	mu     sync.Mutex
	byName map[[2]string]newService // by the ID of the network and the name
}

type newService struct {
	id        string
	at        time.Time
	addresses int
}

func (n *newServices) add(e *statev1.Endpoint) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.byName == nil {
		n.byName = map[[2]string]newService{}
	}
	key := [2]string{e.Network, e.Service.Name}
	n.byName[key] = newService{e.Id, time.Now(), n.byName[key].addresses + 1}
}

// ids returns the IDs of their records.
func (n *newServices) ids() (out []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.byName, func(_ [2]string, s newService) bool { return time.Since(s.at) > newTime })
	for _, s := range n.byName {
		if s.addresses < maxAddresses {
			out = append(out, s.id)
		}
	}
	return out
}

// readFixed sends no request unless there is a new service.
func (r *Reconciler) readFixed(ctx context.Context, p *pass) error {
	f := new(fixedState)
	for _, id := range r.recent.ids() {
		if e := r.Cluster.Tables().Endpoint(id); e != nil {
			f.services = append(f.services, e)
		}
	}
	if len(f.services) > 0 {
		notRunning := dockerapi.Filters(map[string][]string{"status": {"created", "exited"}})
		if err := r.Engine.Get(ctx, "/containers/json?all=1&"+notRunning, &f.stopped); err != nil {
			return errNoEngine
		}
	}
	p.fixed = f
	return nil
}

// planFixed finds the fixed addresses that new services have taken.
func planFixed(s *snapshot, c *changes) {
	names := map[string]string{}
	for _, n := range s.networks {
		names[n.Id] = cmp.Or(n.Docker.GetName(), n.Name)
	}
	for _, e := range s.fixed.services {
		for _, ip := range convert.Addrs(e.Ips) {
			if slices.ContainsFunc(s.fixed.stopped, func(x stoppedContainer) bool {
				at := x.NetworkSettings.Networks[names[e.Network]].IPAMConfig
				return slices.Contains(convert.Addrs([]string{at.IPv4Address, at.IPv6Address}), ip)
			}) {
				c.displace = append(c.displace, fixedAddress{e.Network, ip})
			}
		}
	}
}
