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

// snapshot is all that a plan depends on.
type snapshot struct {
	engine
	nodes      []node
	networks   []dockerapi.Network
	services   []*service // sorted by name
	containers []*container
	configs    []config
	ledger     ledger
	cluster    cluster
	underlay   *underlay // nil = not read, as between the steps of a run
}

func (s *snapshot) node(id string) *node {
	if i := slices.IndexFunc(s.nodes, func(n node) bool { return n.ID == id }); i >= 0 {
		return &s.nodes[i]
	}
	return nil
}

func (s *snapshot) service(id string) *service {
	if i := slices.IndexFunc(s.services, func(x *service) bool { return x.ID == id }); i >= 0 {
		return s.services[i]
	}
	return nil
}

// engine holds what the local engine knows about its Swarm.
type engine struct {
	LocalNodeState   string
	NodeID, NodeAddr string
	ControlAvailable bool
	Cluster          struct {
		DefaultAddrPool []netip.Prefix
		SubnetSize      int
	}
}

type node struct{ dockerapi.Node }

func (n *node) ready() bool     { return n.Status.State == "ready" }
func (n *node) runsTasks() bool { return n.ready() && n.Spec.Availability != "drain" }

// addresses includes the Raft address, because a manager may report 0.0.0.0 as its own.
func (n *node) addresses() []string {
	if raft, err := netip.ParseAddrPort(n.ManagerStatus.Addr); err == nil {
		return []string{n.Status.Addr, raft.Addr().String()}
	}
	return []string{n.Status.Addr}
}

type config struct {
	ID      string
	Version struct{ Index uint64 }
	Spec    configSpec
}

type configSpec struct {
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

// cluster is overlayd's side. A rollback may have to do without it.
type cluster struct {
	version  uint32 // 0 = unknown
	err      error
	nodes    []*overlaydv1.Node
	networks []*overlaydv1.ClusterNetwork
	members  map[string]string // IDs of nodes by the IDs of Swarm nodes; empty unless the cluster follows the Swarm

	policies        []*overlaydv1.Policy
	policiesUnknown bool
}

// memberOf returns the cluster's node on a Swarm node, or nil.
func (c *cluster) memberOf(n *node) *overlaydv1.Node {
	for _, matches := range []func(*overlaydv1.Node) bool{
		func(m *overlaydv1.Node) bool { return m.Id == c.members[n.ID] },
		func(m *overlaydv1.Node) bool {
			return slices.ContainsFunc(n.addresses(), func(a string) bool { return slices.Contains(m.Addresses, a) })
		},
		func(m *overlaydv1.Node) bool { return strings.EqualFold(m.Name, n.Description.Hostname) },
	} {
		if i := slices.IndexFunc(c.nodes, matches); i >= 0 {
			return c.nodes[i]
		}
	}
	return nil
}

var errNoLeader = errors.New("the Swarm has no leader: check `docker node ls`, and run the command again")

// readEngine fails unless the engine can answer for its Swarm.
func (m *Migration) readEngine(ctx context.Context) (engine, error) {
	var info struct{ Swarm engine }
	switch err := m.Docker.Get(ctx, "/info", &info); {
	case err != nil:
		return engine{}, fmt.Errorf("the Docker engine does not answer: "+
			"start it and run this as root, or give its socket with --engine: %w", err)
	case info.Swarm.LocalNodeState == "locked":
		return engine{}, errors.New("this manager of the Swarm is locked: run `docker swarm unlock`")
	case !info.Swarm.ControlAvailable:
		return engine{}, errors.New("this host is not a manager of a Swarm: run the command on one")
	case !m.Docker.HasLeader(ctx):
		return engine{}, errNoLeader
	}
	return info.Swarm, nil
}

func (m *Migration) read(ctx context.Context) (*snapshot, error) {
	e, err := m.readEngine(ctx)
	if err != nil {
		return nil, err
	}
	s, err := m.readSwarm(ctx, e)
	if err != nil {
		return nil, err
	}
	s.cluster = m.readCluster(ctx, s.configs)
	return s, nil
}

// readSwarm leaves out overlayd's side. It reads the tasks after their services, so they are at least as new.
func (m *Migration) readSwarm(ctx context.Context, e engine) (_ *snapshot, err error) {
	s := &snapshot{engine: e}
	var tasks []task
	for _, list := range []struct {
		path string
		into any
	}{
		{"/configs", &s.configs},
		{"/networks", &s.networks},
		{"/services", &s.services},
		{"/tasks?" + dockerapi.Filters(map[string][]string{"runtime": {"container", "attachment", ""}}), &tasks},
		{"/nodes", &s.nodes},
	} {
		if err := m.Docker.Get(ctx, list.path, list.into); err != nil {
			return nil, fmt.Errorf("read the Swarm: %w", err)
		}
	}
	// A manager without a leader answers from a store that may be old, and lists only its engine's networks.
	if !slices.ContainsFunc(s.nodes, func(n node) bool { return n.ManagerStatus.Leader }) {
		return nil, errNoLeader
	}
	s.ledger, err = parseLedger(findConfig(s.configs, marks.Ledger))
	if err != nil {
		return nil, err
	}
	slices.SortFunc(s.services, func(a, b *service) int { return cmp.Compare(a.Spec.Name, b.Spec.Name) })
	byService := map[string][]task{}
	for _, t := range onLiveNodes(tasks, s.nodes) {
		byService[t.ServiceID] = append(byService[t.ServiceID], t)
	}
	for _, x := range s.services {
		x.tasks = byService[x.ID]
	}
	return s, m.readContainers(ctx, s, byService[""])
}

// onLiveNodes drops the tasks of dead nodes, whose last reported state stays "running". After an election, each node is "unknown"
// until it has found the new leader. Its tasks may still run, so they count.
func onLiveNodes(tasks []task, nodes []node) []task {
	live := map[string]bool{"": true} // not scheduled yet
	for _, n := range nodes {
		live[n.ID] = n.ready() || n.Status.State == "unknown"
	}
	return slices.DeleteFunc(tasks, func(t task) bool { return !live[t.NodeID] })
}

// readContainers finds the containers behind a Swarm's attachment tasks.
func (m *Migration) readContainers(ctx context.Context, s *snapshot, attachments []task) error {
	names, found := map[string]string{}, map[string]*container{}
	for _, n := range s.networks {
		names[n.ID] = n.Name
	}
	engines := map[string]string{} // versions, by node
	for _, n := range s.nodes {
		names[n.ID], engines[n.ID] = n.Description.Hostname, n.Description.Engine.EngineVersion
	}
	for _, t := range attachments {
		id := t.Spec.NetworkAttachmentSpec.ContainerID
		if id == "" || t.ended() {
			continue
		}
		if found[id] == nil {
			found[id] = &container{
				id: id, name: shortID(id), host: names[t.NodeID], engine: engines[t.NodeID], local: t.NodeID == s.NodeID,
				networks: map[string]dockerapi.Endpoint{},
			}
		}
		for _, at := range t.Spec.Networks {
			found[id].networks[names[at.Target]] = dockerapi.Endpoint{}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		c := found[id]
		if c.local {
			exists, err := m.inspect(ctx, c)
			if err != nil {
				return err
			}
			if !exists {
				continue
			}
		}
		s.containers = append(s.containers, c)
	}
	return nil
}

// inspect adds what only the container's own engine knows.
func (m *Migration) inspect(ctx context.Context, c *container) (exists bool, err error) {
	var details inspection
	if err := m.Docker.Get(ctx, "/containers/"+c.id+"/json", &details); dockerapi.IsNotFound(err) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("inspect the container %s: %w", c.name, err)
	}
	c.name, c.networks = strings.TrimPrefix(details.Name, "/"), details.NetworkSettings.Networks
	c.mode, c.project = details.HostConfig.NetworkMode, details.Config.Labels[composeProjectLabel]
	c.labels, c.running = details.Config.Labels, details.State.Running
	return true, nil
}

func shortID(id string) string { return id[:min(len(id), 12)] }

func (m *Migration) readCluster(ctx context.Context, configs []config) (c cluster) {
	ctx, cancel := context.WithTimeout(ctx, daemonTime)
	defer cancel()
	status, err := m.Cluster.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
	nodes, nodesErr := m.Cluster.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	networks, networksErr := m.Cluster.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
	err = cmp.Or(err, nodesErr, networksErr)
	if kind, _ := api.Info(err); kind == overlaydv1.ErrorInfo_KIND_NOT_MEMBER {
		return cluster{err: errors.New("this host is in no overlayd cluster: run `overlayctl docker setup`")}
	} else if err != nil {
		return cluster{err: errors.New(api.Message(err)), policiesUnknown: true}
	}
	c.nodes, c.networks = nodes.Nodes, networks.Networks
	c.version = status.Status.GetRules().GetVersion()
	policies, err := m.Cluster.ListPolicies(ctx, &overlaydv1.ListPoliciesRequest{})
	c.policies, c.policiesUnknown = policies.GetPolicies(), err != nil
	for _, x := range configs {
		if members := swarm.Members(status.Status.GetClusterId(), x.Spec.Name, x.Spec.Labels); members != nil {
			c.members = members
		}
	}
	return c
}

// adopted reports whether the cluster has a network for a Docker network.
func adopted(networks []*overlaydv1.ClusterNetwork, name string) bool {
	return slices.ContainsFunc(networks, func(n *overlaydv1.ClusterNetwork) bool { return n.DockerName == name })
}
