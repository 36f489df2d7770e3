package reconcile

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/cmd/internal/docker/published"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// A Swarm service gets its address and its backends in three steps:
//
//  1. This file. A Swarm manager stores a record with the service's address and ports (recordsOf). Each host reports its tasks as
//     replicas (describe). The manager marks those that the Swarm no longer wants (planServices).
//  2. cmd/internal/discovery/catalog/service.go picks the backends among the replicas, on every host.
//  3. internal/netfilter/balance/rules.go writes the DNAT rules.

const (
	// handoverTime is how long the last backends of a service wait for the host of a running successor to report it.
	handoverTime = 5 * time.Second
	// unknownTime is how long a task that was never listed keeps its endpoint. A Swarm leader that is cut off answers with old
	// lists until it steps down.
	unknownTime = time.Minute
	// confirmTime is how long the lists must lack a container before it loses its endpoint. A restarted manager answers while it
	// replays its log, and the only manager of a Swarm may even be its leader by then.
	confirmTime = 5 * time.Second
	// mostDraining is how many draining tasks a record holds.
	mostDraining = 1024
)

// meshProtocols are those that the routing mesh serves, by Docker's names.
var meshProtocols = map[string]uint32{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}

// key identifies the record of a service.
type key struct{ network, name string }

// recordsOf returns a record for each balanced network of a service, and one without a network for its published ports.
//
// On its own networks the Swarm assigns the address. On others the record has none, and the managers derive one from the name.
func recordsOf(s *dockerapi.Service, swarm string, balanced map[string]*statev1.Network) (out []*statev1.SetService) {
	name := strings.ToLower(s.Spec.Name)
	for _, at := range s.Networks() {
		n := balanced[at.Target]
		if n == nil || s.Endpoint.Spec.Mode == "dnsrr" {
			continue
		}
		set := &statev1.SetService{Network: n.Id, Service: &statev1.Service{Name: name, Swarm: swarm, Aliases: aliasesOf(at.Aliases)}}
		for _, vip := range s.Endpoint.VirtualIPs {
			if a, err := netip.ParsePrefix(vip.Addr); err == nil && vip.NetworkID == at.Target {
				set.Ips = []string{a.Addr().String()}
			}
		}
		if n.Docker == nil || set.Ips != nil { // the Swarm assigns it a moment after the creation
			out = append(out, set)
		}
	}
	mesh := &statev1.Service{Name: name, Swarm: swarm}
	for _, p := range s.Endpoint.Ports {
		if protocol := meshProtocols[p.Protocol]; protocol != 0 && p.PublishMode == "ingress" && p.PublishedPort != 0 {
			mesh.Ports = append(mesh.Ports, &statev1.ServicePort{Protocol: protocol, Published: p.PublishedPort, Target: p.TargetPort})
		}
	}
	if len(out) > 0 && len(mesh.Ports) > 0 {
		out = append(out, &statev1.SetService{Service: mesh})
	}
	return out
}

// describe returns what a host reports of a container. A task is a replica of its Swarm service, unless a manager has withdrawn
// it. Any other container is a replica of the given services.
func describe(x *inventory.Container, services []string, stored *statev1.Container) *statev1.Container {
	const maxName = 255
	if x.Task != "" && state.IsAlias(x.Service) {
		if stored.GetTask() == x.Task && catalog.Withdrawn(stored) {
			return stored
		}
		services = []string{x.Service}
	}
	return &statev1.Container{Name: x.Name[:min(len(x.Name), maxName)], Task: x.Task, Services: services, Unready: x.Unready}
}

// planServices compares the cluster's records and replicas with a Swarm's services and tasks.
func planServices(s *snapshot, c *changes) {
	w := s.swarm
	have, replicas := map[key]*statev1.Endpoint{}, map[key][]*statev1.Endpoint{}
	for _, e := range w.endpoints {
		if e.Service != nil {
			have[key{e.Network, e.Service.Name}] = e
		}
		for _, name := range e.Container.GetServices() {
			replicas[key{e.Network, name}] = append(replicas[key{e.Network, name}], e)
		}
	}
	// A record without running tasks may be from this Swarm's predecessor.
	foreign := func(k key) bool {
		owner := have[k].GetService().GetSwarm()
		return owner != "" && owner != w.id && slices.ContainsFunc(replicas[k], func(e *statev1.Endpoint) bool {
			return e.Container.Task != "" && w.tasks[e.Container.Task].ID == "" && !w.dead[e.Node]
		})
	}
	want, covered := w.keepFormerPorts(wantedRecords(s, c), replicas), map[string]bool{}
	for _, set := range want {
		k := key{set.Network, set.Service.Name}
		old, taken := have[k], foreign(k)
		delete(have, k)
		if taken {
			c.conflicts.add(servicesCheck, "service "+k.name, errors.New("another Swarm runs a service of this name on the same network: rename one"))
			continue
		}
		stored := old.GetService().GetDraining()
		if slices.Contains(stored, convert.PortsClosed) {
			if w.services == nil {
				continue // only the labels can open its ports
			}
			stored = nil
		}
		draining := w.draining(stored, replicas[k])
		set.Service.Draining = draining[:min(len(draining), mostDraining)]
		for _, e := range replicas[k] {
			covered[e.Id] = !slices.Contains(draining[len(set.Service.Draining):], e.Container.Task)
		}
		deferOptions(s, c, set)
		switch {
		case proto.Equal(set.Service, old.GetService()) && convert.Subset(set.Ips, old.GetIps()):
		case convert.ListenOf(set.Service) != nil: // it races with the first task
			c.services = slices.Insert(c.services, 0, set)
		default:
			c.services = append(c.services, set)
		}
	}
	for _, e := range w.endpoints {
		k, owner := key{e.Network, e.Service.GetName()}, e.Service.GetSwarm()
		if have[k] != nil && (owner == w.id || owner != "" && !foreign(k) && takesPort(want, e.Service.Ports)) {
			c.evict = append(c.evict, e)
		}
	}
	if w.allTasks {
		planLeftovers(s, c, covered)
	}
}

// deferOptions takes the options out of a record that the cluster version lacks, and plans to raise it. The service works without
// them meanwhile, except that restricted ports are closed.
func deferOptions(s *snapshot, c *changes, set *statev1.SetService) {
	x := set.Service
	needsOptionRules := x.Listen != nil || x.Affinity || x.PreferLocal
	if needsOptionRules && s.rules < convert.OptionRules {
		c.newer = append(c.newer, proto.CloneOf(set))
		if x.Listen != nil {
			closePorts(x)
		}
		x.Listen, x.Affinity, x.PreferLocal = nil, false, false
	}
	if (x.Ipv6 || x.ClientAddress) && s.rules < convert.MeshRules {
		c.newer = slices.Insert(c.newer, 0, proto.CloneOf(set)) // the nodes may support only this version
		x.Ipv6, x.ClientAddress = false, false
	}
}

// wantedRecords returns the records of all services, without their draining tasks. Without a list, they stay as they are.
func wantedRecords(s *snapshot, c *changes) (out []*statev1.SetService) {
	w := s.swarm
	if w.services == nil {
		for _, e := range w.endpoints {
			if e.Service.GetSwarm() == w.id {
				out = append(out, &statev1.SetService{Network: e.Network, Service: proto.CloneOf(e.Service), Ips: e.Ips})
			}
		}
		return out
	}
	balanced, ingress := balancedNetworks(s.networks, w.networks), ingressOf(s.networks)
	for i := range w.services {
		x := &w.services[i]
		records := recordsOf(x, w.id, balanced)
		c.conflicts.add(labelsCheck, "service "+strings.ToLower(x.Spec.Name), setOptions(records, x))
		if _, has := x.Spec.TaskTemplate.ContainerSpec.Labels[policyfile.IngressLabel]; has && s.rules < policyRules {
			c.labelled = append(c.labelled, strings.ToLower(x.Spec.Name))
		}
		for _, set := range records {
			set.Network = cmp.Or(set.Network, ingress.GetId())
			if set.Network == "" {
				c.createIngress = true
				c.encryptIngress = dockerapi.EncryptsIngress(s.swarm.networks)
			} else {
				out = append(out, set)
			}
		}
	}
	return out
}

// draining returns the tasks among some replicas that get no new connections, sorted. old is the stored list. It stays while it
// is right about all replicas, so the end of a task costs no write.
func (w *swarmState) draining(old []string, replicas []*statev1.Endpoint) (out []string) {
	served := slices.ContainsFunc(replicas, func(e *statev1.Endpoint) bool { return !e.Container.Unready && w.tasks[e.Container.Task].Wanted() })
	changed := false
	for _, e := range replicas {
		id := e.Container.Task
		t, listed := w.tasks[id]
		_, was := slices.BinarySearch(old, id)
		drains := was
		switch {
		case id == "", !listed && !w.allTasks:
		case t.Wanted():
			drains = false
		case was, e.Container.Unready && t.Ended(): // its host knows
		default:
			drains = served || !w.handsOver(t)
		}
		changed = changed || drains != was
		if drains {
			out = append(out, id)
		}
	}
	if !changed {
		return old
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// handsOver reports whether the Swarm has just replaced a task that still runs, as in a start-first update.
func (w *swarmState) handsOver(t dockerapi.Task) bool {
	if !t.Running() || w.now.Sub(w.history[t.ID].unwanted) >= handoverTime {
		return false
	}
	for _, next := range w.tasks {
		if next.ServiceID == t.ServiceID && next.Wanted() && next.Running() {
			return true
		}
	}
	return false
}

// planLeftovers deletes the endpoints that no host will delete, because the Swarm assigns their addresses again. It withdraws
// the unwanted tasks that no record covers, as with endpoint mode dnsrr. covered is by the ID of the endpoint.
func planLeftovers(s *snapshot, c *changes, covered map[string]bool) {
	w, holders := s.swarm, s.swarm.holders()
	assigned := map[string]string{} // Docker's IDs of the networks on which this Swarm assigns addresses
	for _, n := range s.networks {
		if n.Docker.GetSwarm() == w.id {
			assigned[n.Id] = n.Docker.Id
		}
	}
	for _, e := range w.endpoints {
		id, network := e.Container.GetTask(), assigned[e.Network]
		t, listed := w.tasks[id]
		past := w.history[id]
		if endpoint.Idle(e) || e.LeaseEnd != nil || t.Wanted() || network == "" && (id == "" || !past.listed && !covered[e.Id]) {
			continue // on a network of the cluster, the task may be another Swarm's
		}
		holder := holders[[2]string{network, cmp.Or(e.Ips...)}]
		gone := t.Status.State == "orphaned" || !listed && (past.listed || holder == heldByService || w.now.Sub(past.unwanted) >= unknownTime)
		var evict, withdraw bool
		if id == "" { // of `docker run`, or not reported yet
			evict = holder == heldByNone && w.dead[e.Node] || holder == heldByService && e.Container.GetName() != ""
		} else {
			// Older releases report a copy of a task as that task.
			evict = w.dead[e.Node] && (gone || t.Ended()) || gone && network != "" && holder != heldByContainer
			withdraw = (listed || gone) && !covered[e.Id] && !e.Container.Unready
		}
		// Neither can be undone. An old list may lack a wanted task, but never has it as unwanted.
		if (evict || withdraw) && !listed {
			c.doubts[e.Id] = cmp.Or(w.doubts[e.Id], w.now)
			if w.now.Sub(c.doubts[e.Id]) < confirmTime {
				c.recheck = true
				continue
			}
		}
		if evict {
			c.evict = append(c.evict, e)
		} else if withdraw {
			c.reports = append(c.reports, report{e.Id, e.Aliases, &statev1.Container{Name: e.Container.Name, Task: id, Unready: true}})
		}
	}
}

// doubts holds since when each full list has lacked the container of an endpoint, by the ID of the endpoint.
type doubts map[string]time.Time

// holder says to what a Swarm has assigned an address.
type holder int

const (
	heldByNone      holder = iota
	heldByService          // or by one of its tasks
	heldByContainer        // of `docker run`
)

// holders is keyed by Docker's ID of the network, and the address.
func (w *swarmState) holders() map[[2]string]holder {
	out := map[[2]string]holder{}
	hold := func(network, prefix string, h holder) {
		address, _, _ := strings.Cut(prefix, "/")
		out[[2]string{network, address}] = h
	}
	for _, s := range w.services {
		for _, vip := range s.Endpoint.VirtualIPs {
			hold(vip.NetworkID, vip.Addr, heldByService)
		}
	}
	for _, t := range w.tasks {
		h := heldByService
		if t.ServiceID == "" {
			h = heldByContainer
		}
		for _, at := range t.NetworksAttachments {
			if !t.Ended() {
				hold(at.Network.ID, cmp.Or(at.Addresses...), h)
			}
		}
	}
	return out
}

// balancedNetworks returns the cluster's networks with service addresses, by the ID that a Swarm has for them.
func balancedNetworks(known []*statev1.Network, there []dockerapi.Network) map[string]*statev1.Network {
	out, bySettings := map[string]*statev1.Network{}, map[string]*statev1.Network{}
	for _, n := range known {
		if n.Docker != nil {
			out[n.Docker.Id] = n
		} else if n.ServiceAddresses {
			bySettings[n.Name+published.SettingsSuffix] = n
		}
	}
	for _, n := range there {
		if bySettings[n.Settings()] != nil {
			out[n.ID] = bySettings[n.Settings()]
		}
	}
	return out
}

// aliasesOf returns the aliases that the cluster can store, as it stores them. Docker's DNS server answers for the others.
func aliasesOf(given []string) (out []string) {
	for _, name := range given {
		name = strings.ToLower(name)
		if state.IsAlias(name) && !slices.Contains(out, name) && len(out) < inventory.MostNames {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// takesPort reports whether a wanted service publishes one of some ports.
func takesPort(want []*statev1.SetService, ports []*statev1.ServicePort) bool {
	for _, set := range want {
		for _, p := range set.Service.Ports {
			if slices.ContainsFunc(ports, func(q *statev1.ServicePort) bool { return p.Protocol == q.Protocol && p.Published == q.Published }) {
				return true
			}
		}
	}
	return false
}
