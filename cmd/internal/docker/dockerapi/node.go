package dockerapi

import (
	"context"
	"slices"
)

// Node is a node of a Swarm.
type Node struct {
	ID      string
	Version struct{ Index uint64 }
	Spec    struct {
		Name         string `json:",omitempty"`
		Labels       map[string]string
		Role         string // the desired one: "manager" or "worker"
		Availability string // "active", "pause" or "drain"
	}
	Description struct {
		Hostname  string
		Platform  Platform
		Resources Resources
		Engine    struct {
			EngineVersion string
			Labels        map[string]string
			Plugins       []struct{ Name string }
		}
	}
	Status        struct{ State, Addr string }
	ManagerStatus struct {
		Addr   string // host:port
		Leader bool
	}
}

// Platform is that of a node or an image.
type Platform struct{ Architecture, OS string }

// Resources are what a node has, or what a task reserves.
type Resources struct{ NanoCPUs, MemoryBytes int64 }

// HasPlugin reports whether the node has told the Swarm of a plugin.
func (n *Node) HasPlugin(name string) bool {
	return slices.Contains(n.Description.Engine.Plugins, struct{ Name string }{name})
}

// Nodes returns the nodes of the Swarm. Only a manager answers.
func (e Client) Nodes(ctx context.Context) (all []Node, err error) {
	err = e.Get(ctx, "/nodes", &all)
	return all, err
}

// HasLeader reports whether the manager that answers for the Swarm knows a leader. An engine sends its requests to the last leader
// that it has heard from. If that one has restarted, it answers from its own store, which may still be empty or old.
func (e Client) HasLeader(ctx context.Context) bool {
	var managers []Node
	if err := e.Get(ctx, "/nodes?"+filter("role", "manager"), &managers); err != nil {
		return false
	}
	return slices.ContainsFunc(managers, func(n Node) bool { return n.ManagerStatus.Leader })
}
