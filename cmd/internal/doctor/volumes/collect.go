package volumes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// mostNodes is how many other nodes are asked about one name. Under `doctor --cluster`, each node with that name asks.
const mostNodes = 8

// Cluster is the part of controlplane.Node that a Collector needs.
type Cluster interface {
	Self() (node, cluster string)
	Tables() *state.Replica
	Volumes(ctx context.Context, node string, req *peerv1.GetVolumesRequest) (*peerv1.GetVolumesResponse, error)
}

// Collector reads the volumes of containers.
type Collector struct {
	Cluster Cluster
	Engine  Engine // nil = there is none
}

// view is what the cluster's state says about the shared names of one node.
type view struct {
	self      string
	nodeNames map[string]string  // by ID
	groups    map[string][]group // by the name of the network
}

func (c *Collector) view() view {
	self, _ := c.Cluster.Self()
	if self == "" {
		return view{}
	}
	t := c.Cluster.Tables()
	v := view{self: self, nodeNames: t.NodeNames(), groups: map[string][]group{}}
	for _, n := range t.Networks() {
		if slices.ContainsFunc(t.Endpoints(n.Id, self), ofDocker) {
			v.groups[n.Name] = sharedNames(t.Endpoints(n.Id, ""), self)
		}
	}
	return v
}

// own returns this node's Docker containers that share a name.
func (v view) own() []*statev1.Endpoint {
	byID := map[string]*statev1.Endpoint{}
	for _, groups := range v.groups {
		for _, g := range groups {
			for _, e := range g.endpoints {
				if e.Node == v.self && ofDocker(e) {
					byID[e.Id] = e
				}
			}
		}
	}
	return slices.Collect(maps.Values(byID))
}

// Answer serves the request of another node. It shows no container that the check does not need.
func (c *Collector) Answer(ctx context.Context, req *peerv1.GetVolumesRequest) *peerv1.GetVolumesResponse {
	asked := slices.DeleteFunc(c.view().own(), func(e *statev1.Endpoint) bool { return !slices.Contains(req.Endpoints, e.Id) })
	return &peerv1.GetVolumesResponse{Containers: c.read(ctx, asked)}
}

// Collect returns the shared names behind which this host has local data, or may have. It takes up to 5 s.
func (c *Collector) Collect(ctx context.Context) []facts.SharedName { return c.collect(ctx, c.view()) }

func (c *Collector) collect(ctx context.Context, v view) (out []facts.SharedName) {
	known := c.read(ctx, v.own())
	maps.Copy(known, c.askNodes(ctx, v.questions(known)))
	for _, network := range slices.Sorted(maps.Keys(v.groups)) {
		for _, g := range v.groups[network] {
			if v.mayHaveData(g, known) {
				out = append(out, facts.SharedName{Network: network, Names: g.names, Containers: v.containers(g, known)})
			}
		}
	}
	return out
}

// mayHaveData reports whether a container of this node in a group has local data, or could not be read.
func (v view) mayHaveData(g group, known map[string]*peerv1.ContainerVolumes) bool {
	return slices.ContainsFunc(g.endpoints, func(e *statev1.Endpoint) bool {
		return e.Node == v.self && (len(known[e.Id].GetVolumes()) > 0 || known[e.Id].GetUnread() != "")
	})
}

// questions returns the IDs of the endpoints to ask about, by their node. Replicas without data, which are the usual kind, need none.
func (v view) questions(known map[string]*peerv1.ContainerVolumes) map[string][]string {
	out := map[string][]string{}
	for _, groups := range v.groups {
		for _, g := range groups {
			if !v.mayHaveData(g, known) {
				continue
			}
			asked := map[string]bool{}
			for _, e := range g.endpoints {
				hasRoom := asked[e.Node] || len(asked) < mostNodes
				if e.Node != v.self && ofDocker(e) && hasRoom {
					asked[e.Node], out[e.Node] = true, append(out[e.Node], e.Id)
				}
			}
		}
	}
	return out
}

// askNodes returns an entry for each endpoint of the questions.
func (c *Collector) askNodes(ctx context.Context, questions map[string][]string) map[string]*peerv1.ContainerVolumes {
	var (
		out    = map[string]*peerv1.ContainerVolumes{}
		mu     sync.Mutex
		asking sync.WaitGroup
	)
	for node, ids := range questions {
		asking.Go(func() {
			res, err := c.Cluster.Volumes(ctx, node, &peerv1.GetVolumesRequest{Endpoints: ids})
			missing := &peerv1.ContainerVolumes{Unread: "its node has other names for it"}
			if err != nil {
				missing.Unread = err.Error()
			}
			mu.Lock()
			defer mu.Unlock()
			for _, id := range ids {
				out[id] = cmp.Or(res.GetContainers()[id], missing)
			}
		})
	}
	asking.Wait()
	return out
}

// containers returns the running containers of a group.
func (v view) containers(g group, known map[string]*peerv1.ContainerVolumes) (out []facts.DataContainer) {
	for _, e := range g.endpoints {
		k := known[e.Id]
		if k.GetStopped() {
			continue
		}
		c := facts.DataContainer{
			Node: cmp.Or(v.nodeNames[e.Node], e.Node), Name: cmp.Or(e.Container.GetName(), convert.Title(e)), Unread: k.GetUnread(),
			DockerNetwork: k.GetNetwork(), AutoRemove: k.GetAutoRemove(), Restarts: k.GetRestarts(),
		}
		switch {
		case !ofDocker(e):
			c.Unread = "it is no container of Docker"
		case k == nil:
			c.Unread = fmt.Sprintf("doctor asks only %d nodes about a name", mostNodes)
		}
		for _, x := range k.GetVolumes() {
			c.Volumes = append(c.Volumes, facts.LocalVolume{Name: x.Name, Folder: x.Folder, Target: x.Target, Anonymous: x.Anonymous})
		}
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b facts.DataContainer) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Name, b.Name))
	})
	return out
}
