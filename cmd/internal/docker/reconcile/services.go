package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/health"
)

// A Swarm gives a task 2 s between its decision to stop it and the stop signal, and sends no event for that. So the tasks of a
// service are polled while it is being updated, and for watchTime after any other change.
const pollEvery, watchTime = 250 * time.Millisecond, 5 * time.Second

var servicesCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot update the services of the Docker Swarm", Name: "swarm_services", Loss: true}

// services stores the services of a Swarm in the cluster. Every manager of the Swarm does that, and writes only differences.
type services struct {
	part
	role *role

	mu      sync.Mutex
	watched map[string]time.Time // since when, by the ID of the service; "" = all
	listed  time.Time            // zero after a change

	swarm   string              // its ID; only reconcile uses these fields
	current []dockerapi.Service // those on networks with service addresses
	failure error               // of the last store
}

func (p *services) observe(e dockerapi.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch p.listed = (time.Time{}); e.Type {
	case "service":
		p.watched[e.Actor.ID] = time.Now()
	case "node", "": // it may be drained
		p.watched[""] = time.Now()
	}
	p.wake.Notify()
}

func (p *services) reconcile(ctx context.Context) error {
	p.mu.Lock()
	due := time.Since(p.listed) >= resyncEvery || p.failure != nil && time.Since(p.listed) >= 3*retryAfter
	if due {
		p.listed = time.Now()
	}
	watched := maps.Clone(p.watched)
	maps.DeleteFunc(p.watched, func(_ string, since time.Time) bool { return time.Since(since) > watchTime })
	p.mu.Unlock()
	if due {
		p.failure = p.store(ctx)
	}
	changing := map[string]string{} // names by ID
	for _, s := range p.current {
		if s.Updating() || !cmp.Or(watched[s.ID], watched[""]).IsZero() {
			changing[s.ID] = strings.ToLower(s.Spec.Name)
		}
	}
	if len(changing) == 0 {
		return p.failure
	}
	p.again = pollEvery
	return errors.Join(p.failure, p.drain(ctx, changing))
}

// store reconciles the cluster's records with the Swarm's services.
func (p *services) store(ctx context.Context) error {
	known := p.Cluster.Tables().Networks()
	if p.current = nil; len(p.Agent.Catalog.Networks()) == 0 && !slices.ContainsFunc(known, (*statev1.Network).GetServiceAddresses) {
		return nil
	}
	swarm, err := p.role.get(ctx)
	if err != nil || !swarm.ControlAvailable {
		return err
	}
	p.swarm = swarm.Cluster.ID
	have := p.records(ctx)                // before the engine's list, so that a record of another manager is older than that
	known = p.Cluster.Tables().Networks() // again, so that it has the network of each record
	var all []dockerapi.Service
	there, err := p.Engine.Networks(ctx)
	if err != nil || p.Engine.Get(ctx, "/services", &all) != nil {
		return errNoEngine
	}
	balanced, want := balancedNetworks(known, there), map[record]*statev1.SetService{}
	var errs []error
	ingress := sync.OnceValue(func() string {
		id, err := ensureIngress(ctx, p.Config)
		errs = append(errs, err)
		return id
	})
	for i := range all {
		sets := recordsOf(&all[i], p.swarm, balanced, ingress)
		for _, set := range sets {
			want[record{set.Network, set.Service.Name}] = set
		}
		if len(sets) > 0 {
			p.current = append(p.current, all[i])
		}
	}
	for r, s := range have { // first, because another service may get its address or port
		if want[r] == nil && (s.Swarm == p.swarm || takesPort(want, s.Ports)) { // the other Swarm may be this one's predecessor
			errs = append(errs, p.explain(r.name, p.Agent.IPAM.Delete(ctx, s.ID)))
		}
	}
	errs = append(errs, p.evict(ctx, known))
	for r, set := range want {
		old := have[r]
		if set.Service.Draining = old.GetDraining(); !proto.Equal(set.Service, old.Service) || !convert.Subset(set.Ips, convert.Texts(old.IPs)) {
			errs = append(errs, p.set(ctx, set))
		}
	}
	return errors.Join(errs...)
}

// record identifies a service in the cluster.
type record struct{ network, name string }

// records returns the services of this Swarm that the cluster has, and those of other Swarms without replicas.
func (p *services) records(ctx context.Context) map[record]catalog.Service {
	_ = p.Agent.CatchUp(ctx) // it fails only when ctx has ended
	out := map[record]catalog.Service{}
	for _, id := range p.Agent.Catalog.Networks() {
		for _, s := range p.Agent.Catalog.Services(p.Cluster.Tables().Network(id)) {
			if s.Swarm == p.swarm || s.Swarm != "" && len(s.Replicas) == 0 {
				out[record{id, s.Name}] = s
			}
		}
	}
	return out
}

func (p *services) set(ctx context.Context, set *statev1.SetService) error {
	return p.explain(set.Service.Name, driver.Propose(ctx, p.Cluster, &statev1.Command{Kind: &statev1.Command_SetService{SetService: set}}))
}

func (p *services) explain(name string, err error) error {
	if err == nil {
		return nil
	}
	self, _ := p.Cluster.Self()
	if n := p.Cluster.Tables().Node(self); n.GetRole() == statev1.Role_ROLE_WORKER {
		err = fmt.Errorf("this Swarm manager is only a worker of overlayd: run `overlayctl node promote %s` on a manager of overlayd", n.Name)
	}
	return fmt.Errorf("service %s: %w", name, err)
}

// drain records the tasks that the Swarm is about to stop, for services whose names are given by ID. A task never comes back, so
// a list is replaced only for a new one.
func (p *services) drain(ctx context.Context, changing map[string]string) (err error) {
	filter := map[string][]string{"desired-state": {"shutdown", "remove"}}
	if few := 8; len(changing) <= few { // the engine looks each one up
		filter["service"] = slices.Collect(maps.Keys(changing))
	}
	var tasks []dockerapi.Task
	if p.Engine.Get(ctx, "/tasks?"+dockerapi.Filters(filter), &tasks) != nil {
		return errNoEngine
	}
	draining := map[string][]string{}
	for _, t := range tasks {
		if name := changing[t.ServiceID]; name != "" && t.Status.State == "running" {
			draining[name] = append(draining[name], t.ID)
		}
	}
	if len(draining) == 0 {
		return nil
	}
	for r, s := range p.records(ctx) {
		if s.Swarm == p.swarm && !convert.Subset(draining[r.name], s.Draining) {
			next := proto.CloneOf(s.Service)
			next.Draining = draining[r.name]
			err = errors.Join(err, p.set(ctx, &statev1.SetService{Network: r.network, Service: next}))
		}
	}
	return err
}

// evict deletes the endpoints of ended tasks on dead hosts, which cannot do that. The Swarm assigns their addresses again.
func (p *services) evict(ctx context.Context, known []*statev1.Network) (err error) {
	for node, alive := range p.Cluster.Alive() {
		for _, n := range known {
			if alive || n.Docker.GetSwarm() != p.swarm {
				continue
			}
			for _, e := range p.Cluster.Tables().Endpoints(n.Id, node) {
				var task dockerapi.Task
				if id := e.Container.GetTask(); id != "" && (dockerapi.IsNotFound(p.Engine.Get(ctx, "/tasks/"+id, &task)) || task.Ended()) {
					err = errors.Join(err, p.explain(convert.Title(e), p.Agent.IPAM.Delete(ctx, e.Id)))
				}
			}
		}
	}
	return err
}
