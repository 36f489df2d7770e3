package swarm

import (
	"context"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// withoutPlugin has the names of the Swarm's ready nodes that lack the plugin for stacks.
type withoutPlugin struct{ managers, workers []string }

// findWithoutPlugin returns nothing while the Swarm has no network that needs the plugin.
func (f *Follower) findWithoutPlugin(ctx context.Context, swarm string) withoutPlugin {
	ofSwarm := func(n *statev1.Network) bool { return n.Docker.GetSwarm() == swarm }
	if !slices.ContainsFunc(f.cfg.Cluster.Tables().Networks(), ofSwarm) {
		return withoutPlugin{}
	}
	nodes, err := f.cfg.Engine.Nodes(ctx)
	if err != nil {
		return f.view.Load().withoutPlugin // it is no better known than before
	}
	return sortByRole(nodes)
}

func sortByRole(nodes []dockerapi.Node) (w withoutPlugin) {
	for _, n := range nodes {
		switch {
		case n.Status.State != "ready", n.HasPlugin(dockerapi.StackDriver):
		case n.Spec.Role == "manager": // a drained one may become the leader too
			w.managers = append(w.managers, n.Description.Hostname)
		case n.Spec.Availability != "drain":
			w.workers = append(w.workers, n.Description.Hostname)
		}
	}
	slices.Sort(w.managers)
	slices.Sort(w.workers)
	return w
}

// findings has only a notice for workers, because an operator may keep some of them for other services.
func (w withoutPlugin) findings() (out []*overlaydv1.Finding) {
	const remedy = "install overlayd there, and run the command that `overlayctl docker setup` prints on a manager; a node reports its plugin within 20 s"
	if len(w.managers) > 0 {
		out = append(out, &overlaydv1.Finding{
			Weight: api.WeightRisk, Check: "swarm_plugin", Problem: "these Swarm managers lack the plugin " + dockerapi.StackDriver + ": " + merge.List(w.managers),
			Effect: "while one of them leads the Swarm, no new task starts on overlayd's networks", Remedy: remedy,
		})
	}
	if len(w.workers) > 0 {
		out = append(out, &overlaydv1.Finding{
			Weight: api.WeightNotice, Check: "swarm_plugin", Problem: "these Swarm workers lack the plugin " + dockerapi.StackDriver + ": " + merge.List(w.workers),
			Effect: "they get no tasks of services on overlayd's networks", Remedy: remedy,
		})
	}
	return out
}
