package reconcile

import (
	"cmp"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// unknownTime is how long a task that was never listed keeps its endpoint. A Swarm leader that is cut off answers with old
	// lists until it steps down.
	unknownTime = time.Minute
	// confirmTime is how long the lists must lack a container before it loses its endpoint. A restarted manager answers while it
	// replays its log, and the only manager of a Swarm may even be its leader by then.
	confirmTime = 5 * time.Second
)

// planLeftovers cleans up after containers that the Swarm no longer wants. It needs a full list of the Swarm's tasks.
//
// A host normally deletes the endpoints of its own containers. If it cannot, the Swarm still assigns their addresses again, so a
// manager has to delete them. An unwanted task whose endpoint stays may be withdrawn instead, which marks it as unready.
//
// covered has the IDs of the endpoints that the record of a service can drain.
func planLeftovers(s *snapshot, c *changes, covered map[string]bool) {
	swarm := s.swarm
	holders := swarm.holders()
	dockerIDs := networksOfSwarm(s.networks, swarm.id)
	for _, e := range swarm.endpoints {
		taskID := e.Container.GetTask()
		task, listed := swarm.tasks[taskID]
		past := swarm.history[taskID]
		dockerID := dockerIDs[e.Network]
		x := candidate{
			endpoint:       e,
			nodeDead:       swarm.dead[e.Node],
			onSwarmNetwork: dockerID != "",
			addressHolder:  holders[networkAddress{dockerID, cmp.Or(e.Ips...)}],
			covered:        covered[e.Id],
			isTask:         taskID != "",
			task:           task,
			listedNow:      listed,
			everListed:     past.listed,
			unwantedFor:    swarm.now.Sub(past.unwanted),
		}
		action := x.decide()
		if action == keepEndpoint {
			continue
		}

		// Neither action can be undone. An outdated list may lack a wanted task, but never shows it as unwanted. So the action is
		// immediate for a listed task. For any other endpoint, every full list must call for an action during confirmTime.
		if !listed {
			since := cmp.Or(swarm.doubts[e.Id], swarm.now)
			c.doubts[e.Id] = since
			if swarm.now.Sub(since) < confirmTime {
				c.recheck = true
				continue
			}
		}

		switch action {
		case deleteEndpoint:
			c.evict = append(c.evict, e)
		case withdrawTask:
			withdrawn := &statev1.Container{Name: e.Container.Name, Task: taskID, Unready: true}
			c.reports = append(c.reports, report{e.Id, e.Aliases, withdrawn})
		}
	}
}

// doubts has the endpoints whose deletion or withdrawal needs confirmation, by ID. The value is the time of the first full list
// that called for it. Each full list builds a new map, so one list that keeps the endpoint restarts the wait.
type doubts map[string]time.Time

// leftoverAction is what planLeftovers does with an endpoint.
type leftoverAction int

const (
	keepEndpoint leftoverAction = iota
	withdrawTask                // the endpoint keeps its address, but gets no new connections
	deleteEndpoint
)

// candidate has the facts that decide whether an endpoint is a leftover.
type candidate struct {
	endpoint       *statev1.Endpoint
	nodeDead       bool   // gossip has lost the endpoint's node
	onSwarmNetwork bool   // this Swarm created the network, and assigns its addresses
	addressHolder  holder // who has the endpoint's first address now, according to the Swarm
	covered        bool   // the record of a service can drain the endpoint

	isTask      bool           // the endpoint's host has reported it as a Swarm task
	task        dockerapi.Task // zero unless listedNow
	listedNow   bool           // the current list has the task
	everListed  bool           // this manager has seen the task in a list
	unwantedFor time.Duration  // how long this manager has seen the task as unwanted or missing
}

func (x candidate) decide() leftoverAction {
	switch {
	case endpoint.Idle(x.endpoint): // it is not a container's
		return keepEndpoint
	case x.endpoint.LeaseEnd != nil: // its container is starting, or else the lease expires
		return keepEndpoint
	case x.task.Wanted():
		return keepEndpoint
	case !x.belongsToThisSwarm():
		return keepEndpoint
	case x.isTask:
		return x.decideUnwantedTask()
	default:
		return x.decidePlainContainer()
	}
}

// belongsToThisSwarm reports whether this Swarm's lists say anything about the endpoint. A network that the Swarm did not create
// may also have standalone containers and the tasks of other Swarms.
func (x candidate) belongsToThisSwarm() bool {
	if x.onSwarmNetwork {
		return true
	}
	return x.isTask && (x.everListed || x.covered)
}

// decidePlainContainer handles a container of `docker run`, or one that its host has not reported yet. Without a task ID, only
// the address connects it to the Swarm's lists.
func (x candidate) decidePlainContainer() leftoverAction {
	// The Swarm has released the address, and the host cannot clean up.
	if x.addressHolder == heldByNone && x.nodeDead {
		return deleteEndpoint
	}
	// The Swarm has given the address to a service or its task. An unreported endpoint may belong to that very task.
	reported := x.endpoint.Container.GetName() != ""
	if x.addressHolder == heldByService && reported {
		return deleteEndpoint
	}
	return keepEndpoint
}

// decideUnwantedTask handles a task that the Swarm lists as unwanted, or does not list.
func (x candidate) decideUnwantedTask() leftoverAction {
	gone := x.taskGone()

	// The task is over, and its host cannot clean up.
	if x.nodeDead && (gone || x.task.Ended()) {
		return deleteEndpoint
	}
	// The Swarm will assign the address again, even if the host is alive. The exception is an address that a container of
	// `docker run` holds: older releases report a copy of a task as that task, so the endpoint may be in use.
	if gone && x.onSwarmNetwork && x.addressHolder != heldByContainer {
		return deleteEndpoint
	}
	// The task may be newer than the list.
	if !x.listedNow && !gone {
		return keepEndpoint
	}
	// Its service drains it, or it gets no connections anyway.
	if x.covered || x.endpoint.Container.Unready {
		return keepEndpoint
	}
	// No record can drain it, as with endpoint mode dnsrr.
	return withdrawTask
}

// taskGone reports whether the Swarm has given up or forgotten the task.
func (x candidate) taskGone() bool {
	if x.listedNow {
		return x.task.Status.State == "orphaned"
	}
	if x.everListed {
		return true
	}
	// A task that was never listed may just be new, unless a service or another task has its address.
	return x.addressHolder == heldByService || x.unwantedFor >= unknownTime
}

// networksOfSwarm returns Docker's IDs of the networks that a Swarm has created, by their IDs in the cluster.
func networksOfSwarm(all []*statev1.Network, swarm string) map[string]string {
	dockerIDs := map[string]string{}
	for _, n := range all {
		if n.Docker.GetSwarm() == swarm {
			dockerIDs[n.Id] = n.Docker.Id
		}
	}
	return dockerIDs
}

// holder says to what a Swarm has assigned an address.
type holder int

const (
	heldByNone      holder = iota
	heldByService          // the virtual IP of a service, or the address of one of its tasks
	heldByContainer        // the address of a container of `docker run`
)

// networkAddress is an address on a network, which is given by Docker's ID.
type networkAddress struct{ network, address string }

// holders returns the addresses that the Swarm has assigned and not released.
func (w *swarmState) holders() map[networkAddress]holder {
	out := map[networkAddress]holder{}
	hold := func(network, prefix string, h holder) {
		address, _, _ := strings.Cut(prefix, "/")
		key := networkAddress{network, address}
		// The lists may show an address twice. The container wins, because that deletes no endpoint.
		if out[key] != heldByContainer {
			out[key] = h
		}
	}
	for _, s := range w.services {
		for _, vip := range s.Endpoint.VirtualIPs {
			hold(vip.NetworkID, vip.Addr, heldByService)
		}
	}
	for _, t := range w.tasks {
		if t.Ended() {
			continue
		}
		h := heldByService
		if t.ServiceID == "" { // the Swarm lists an attached container as a task without a service
			h = heldByContainer
		}
		for _, at := range t.NetworksAttachments {
			hold(at.Network.ID, cmp.Or(at.Addresses...), h)
		}
	}
	return out
}
