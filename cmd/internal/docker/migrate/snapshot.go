package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
	"github.com/overlayd/overlayd/cmd/internal/membership/swarm"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Snapshot is all that a plan depends on.
type Snapshot struct {
	Engine
	Nodes          []Node
	DockerNetworks []dockerapi.Network
	Services       []*Service // sorted by name
	Containers     []*Container
	Configs        []Config
	Ledger         Ledger
	Overlayd       Cluster
	Underlay       *Underlay // nil = not read, as between the steps of a run
}

// Node returns the node with an ID, or nil.
func (s *Snapshot) Node(id string) *Node {
	if i := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.ID == id }); i >= 0 {
		return &s.Nodes[i]
	}
	return nil
}

// Service returns the service with an ID, or nil.
func (s *Snapshot) Service(id string) *Service {
	if i := slices.IndexFunc(s.Services, func(x *Service) bool { return x.ID == id }); i >= 0 {
		return s.Services[i]
	}
	return nil
}

// Engine holds what the local engine knows about its Swarm.
type Engine struct {
	LocalNodeState   string
	NodeID, NodeAddr string
	ControlAvailable bool
	Cluster          struct {
		DefaultAddrPool []netip.Prefix
		SubnetSize      int
	}
}

// Node is a Swarm node.
type Node struct{ dockerapi.Node }

func (n *Node) ready() bool     { return n.Status.State == "ready" }
func (n *Node) runsTasks() bool { return n.ready() && n.Spec.Availability != "drain" }

// addresses includes the Raft address, because a manager may report 0.0.0.0 as its own.
func (n *Node) addresses() []string {
	if raft, err := netip.ParseAddrPort(n.ManagerStatus.Addr); err == nil {
		return []string{n.Status.Addr, raft.Addr().String()}
	}
	return []string{n.Status.Addr}
}

// Config is a Swarm config.
type Config struct {
	ID      string
	Version struct{ Index uint64 }
	Spec    ConfigSpec
}

type ConfigSpec struct {
	Name   string
	Labels map[string]string
	Data   []byte
}

// inspection is a container in the API of its engine.
type inspection struct {
	Name            string
	State           struct{ Running bool }
	Config          struct{ Labels map[string]string }
	HostConfig      struct{ NetworkMode string }
	NetworkSettings struct {
		SandboxKey string
		Networks   map[string]dockerapi.Endpoint
	}
}

// Cluster is overlayd's side. A rollback may have to do without it.
type Cluster struct {
	Version  uint32 // 0 = unknown
	Err      error
	Nodes    []*overlaydv1.Node
	Networks []*overlaydv1.ClusterNetwork
	Members  map[string]string // IDs of nodes by the IDs of Swarm nodes; empty unless the cluster follows the Swarm

	Policies        []*overlaydv1.Policy
	PoliciesUnknown bool
}

// memberOf returns the cluster's node on a Swarm node, or nil.
func (c *Cluster) memberOf(n *Node) *overlaydv1.Node {
	for _, matches := range []func(*overlaydv1.Node) bool{
		func(m *overlaydv1.Node) bool { return m.Id == c.Members[n.ID] },
		func(m *overlaydv1.Node) bool {
			return slices.ContainsFunc(n.addresses(), func(a string) bool { return slices.Contains(m.Addresses, a) })
		},
		func(m *overlaydv1.Node) bool { return strings.EqualFold(m.Name, n.Description.Hostname) },
	} {
		if i := slices.IndexFunc(c.Nodes, matches); i >= 0 {
			return c.Nodes[i]
		}
	}
	return nil
}

var errNoLeader = errors.New("the Swarm has no leader: check `docker node ls`, and run the command again")

// readEngine fails unless the engine can answer for its Swarm.
func (m *Migration) readEngine(ctx context.Context) (Engine, error) {
	var info struct{ Swarm Engine }
	switch err := m.Docker.Get(ctx, "/info", &info); {
	case err != nil:
		advice := dockerapi.Advice(err, "start it and run this as root, or give its socket with --engine")
		return Engine{}, fmt.Errorf("the Docker engine does not answer: %s: %w", advice, err)
	case info.Swarm.LocalNodeState == "locked":
		return Engine{}, errors.New("this manager of the Swarm is locked: run `docker swarm unlock`")
	case !info.Swarm.ControlAvailable:
		return Engine{}, errors.New("this host is not a manager of a Swarm: run the command on one")
	case !m.Docker.HasLeader(ctx):
		return Engine{}, errNoLeader
	}
	return info.Swarm, nil
}

// Read returns the Swarm and the cluster as they are now, without the underlay.
func (m *Migration) Read(ctx context.Context) (*Snapshot, error) {
	e, err := m.readEngine(ctx)
	if err != nil {
		return nil, err
	}
	s, err := m.ReadSwarm(ctx, e)
	if err != nil {
		return nil, err
	}
	s.Overlayd = m.readCluster(ctx, s.Configs)
	return s, nil
}

// ReadSwarm leaves out overlayd's side. It reads the tasks after their services, so they are at least as new.
func (m *Migration) ReadSwarm(ctx context.Context, e Engine) (_ *Snapshot, err error) {
	s := &Snapshot{Engine: e}
	var tasks []Task
	for _, list := range []struct {
		path string
		into any
	}{
		{"/configs", &s.Configs},
		{"/networks", &s.DockerNetworks},
		{"/services", &s.Services},
		{"/tasks?" + dockerapi.Filters(map[string][]string{"runtime": {"container", "attachment", ""}}), &tasks},
		{"/nodes", &s.Nodes},
	} {
		if err := m.Docker.Get(ctx, list.path, list.into); err != nil {
			return nil, fmt.Errorf("read the Swarm: %w", err)
		}
	}
	// A manager without a leader answers from a store that may be old, and lists only its engine's networks.
	if !slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.ManagerStatus.Leader }) {
		return nil, errNoLeader
	}
	s.Ledger, err = ParseLedger(FindConfig(s.Configs, marks.Ledger))
	if err != nil {
		return nil, err
	}
	slices.SortFunc(s.Services, func(a, b *Service) int { return cmp.Compare(a.Spec.Name, b.Spec.Name) })
	byService := map[string][]Task{}
	for _, t := range OnLiveNodes(tasks, s.Nodes) {
		byService[t.ServiceID] = append(byService[t.ServiceID], t)
	}
	for _, x := range s.Services {
		x.Tasks = byService[x.ID]
	}
	return s, m.readContainers(ctx, s, byService[""])
}

// OnLiveNodes drops the tasks of dead nodes, whose last reported state stays "running". After an election, each node is "unknown"
// until it has found the new leader. Its tasks may still run, so they count.
func OnLiveNodes(tasks []Task, nodes []Node) []Task {
	live := map[string]bool{"": true} // not scheduled yet
	for _, n := range nodes {
		live[n.ID] = n.ready() || n.Status.State == "unknown"
	}
	return slices.DeleteFunc(tasks, func(t Task) bool { return !live[t.NodeID] })
}

// readContainers finds the containers behind a Swarm's attachment tasks.
func (m *Migration) readContainers(ctx context.Context, s *Snapshot, attachments []Task) error {
	names, found := map[string]string{}, map[string]*Container{}
	for _, n := range s.DockerNetworks {
		names[n.ID] = n.Name
	}
	engines := map[string]string{} // versions, by node
	for _, n := range s.Nodes {
		names[n.ID], engines[n.ID] = n.Description.Hostname, n.Description.Engine.EngineVersion
	}
	for _, t := range attachments {
		id := t.Spec.NetworkAttachmentSpec.ContainerID
		if id == "" || t.Ended() {
			continue
		}
		if found[id] == nil {
			found[id] = &Container{
				ID: id, Name: ShortID(id), Host: names[t.NodeID], Engine: engines[t.NodeID], Local: t.NodeID == s.NodeID,
				Networks: map[string]dockerapi.Endpoint{},
			}
		}
		for _, at := range t.Spec.Networks {
			found[id].Networks[names[at.Target]] = dockerapi.Endpoint{}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		c := found[id]
		if c.Local {
			exists, err := m.Inspect(ctx, c)
			if err != nil {
				return err
			}
			if !exists {
				continue
			}
		}
		s.Containers = append(s.Containers, c)
	}
	return nil
}

// Inspect adds what only the container's own engine knows.
func (m *Migration) Inspect(ctx context.Context, c *Container) (exists bool, err error) {
	var details inspection
	if err := m.Docker.Get(ctx, "/containers/"+c.ID+"/json", &details); dockerapi.IsNotFound(err) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("inspect the container %s: %w", c.Name, err)
	}
	c.Name, c.Networks = strings.TrimPrefix(details.Name, "/"), details.NetworkSettings.Networks
	c.Mode, c.Project = details.HostConfig.NetworkMode, details.Config.Labels[composeProjectLabel]
	c.Labels, c.Running = details.Config.Labels, details.State.Running
	return true, nil
}

func ShortID(id string) string { return id[:min(len(id), 12)] }

func (m *Migration) readCluster(ctx context.Context, configs []Config) (c Cluster) {
	ctx, cancel := context.WithTimeout(ctx, DaemonTime)
	defer cancel()
	status, err := m.Cluster.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
	nodes, nodesErr := m.Cluster.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	networks, networksErr := m.Cluster.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
	err = cmp.Or(err, nodesErr, networksErr)
	if kind, _ := api.Info(err); kind == overlaydv1.ErrorInfo_KIND_NOT_MEMBER {
		return Cluster{Err: errors.New("this host is in no overlayd cluster: run `overlayctl docker setup`")}
	} else if err != nil {
		return Cluster{Err: errors.New(api.Message(err)), PoliciesUnknown: true}
	}
	c.Nodes, c.Networks = nodes.Nodes, networks.Networks
	c.Version = status.Status.GetRules().GetVersion()
	policies, err := m.Cluster.ListPolicies(ctx, &overlaydv1.ListPoliciesRequest{})
	c.Policies, c.PoliciesUnknown = policies.GetPolicies(), err != nil
	for _, x := range configs {
		if members := swarm.Members(status.Status.GetClusterId(), x.Spec.Name, x.Spec.Labels); members != nil {
			c.Members = members
		}
	}
	return c
}

// Adopted reports whether the cluster has a network for a Docker network.
func Adopted(networks []*overlaydv1.ClusterNetwork, name string) bool {
	return slices.ContainsFunc(networks, func(n *overlaydv1.ClusterNetwork) bool { return n.DockerName == name })
}

// ReadService returns the service with an ID, and its tasks.
func (m *Migration) ReadService(ctx context.Context, id string) (*Service, error) {
	var s Service
	var nodes []Node
	if err := m.Docker.Get(ctx, "/services/"+id, &s); err != nil {
		return nil, err
	}
	ofService := dockerapi.Filters(map[string][]string{"service": {id}})
	err := errors.Join(m.Docker.Get(ctx, "/tasks?"+ofService, &s.Tasks), m.Docker.Get(ctx, "/nodes", &nodes))
	s.Tasks = OnLiveNodes(s.Tasks, nodes)
	return &s, err
}

// Container returns the container with an ID, or nil.
func (s *Snapshot) Container(id string) *Container {
	if i := slices.IndexFunc(s.Containers, func(c *Container) bool { return c.ID == id }); i >= 0 {
		return s.Containers[i]
	}
	return nil
}
