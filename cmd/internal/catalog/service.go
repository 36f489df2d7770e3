package catalog

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/liveness"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Service is a service with its replicas, as this host sees them.
type Service struct {
	*statev1.Service
	ID       string // of its record
	IPs      []netip.Addr
	Replicas []Replica
}

// Replica is a container of a service.
type Replica struct {
	*statev1.Endpoint
	Status Status
}

// Status ranks a replica for new connections. Lower is better.
type Status int

// The values of Status.
const (
	Ready      Status = iota
	DaemonDown        // the fast path of its host still forwards, but nobody reports its health
	Draining
	Unready
	NodeDown
)

func (s Status) String() string {
	return [...]string{"ready", "daemon-down", "draining", "unready", "node-down"}[s]
}

func status(e *statev1.Endpoint, s *statev1.Service, node liveness.State, encrypted bool) Status {
	switch {
	case node == liveness.Down, node == liveness.DaemonDown && encrypted:
		return NodeDown
	case e.LeaseEnd != nil, e.Container.GetUnready():
		return Unready
	case slices.Contains(s.Draining, e.Container.GetTask()):
		return Draining
	case node == liveness.DaemonDown:
		return DaemonDown
	}
	return Ready
}

// Backends returns the addresses of the replicas that get new connections: those with the best status.
//
// Outside a Swarm, unready replicas are the last resort. Compose connects to them too, and the members of a clustered
// database need each other to become healthy.
func (s *Service) Backends() (out []netip.Addr) {
	best := Unready
	if s.Swarm != "" {
		best = Draining
	}
	for _, r := range s.Replicas {
		if r.Status < best {
			best, out = r.Status, nil
		}
		if r.Status == best {
			out = append(out, convert.Addrs(r.Ips)...)
		}
	}
	return out
}

// Related reports whether endpoints belong to one container, or are replicas of one service. It is false for none.
func Related(all []*statev1.Endpoint) bool {
	if len(all) < 2 {
		return len(all) == 1
	}
	first := all[0]
	return !slices.ContainsFunc(all, func(e *statev1.Endpoint) bool {
		sameContainer := e.Container.GetName() != "" && e.Node == first.Node && e.Container.Name == first.Container.GetName()
		// Compose projects on different networks may have services of one name.
		sameScope := e.Network == first.Network || e.Container.GetTask() != ""
		return !sameContainer && !(sameScope && convert.Overlap(state.ServicesOf(e), state.ServicesOf(first)))
	})
}
