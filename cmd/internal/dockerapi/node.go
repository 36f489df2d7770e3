package dockerapi

import (
	"context"
	"slices"
)

// Node is a node of a Swarm.
type Node struct {
	ID          string
	Spec        struct{ Role string } // the desired one: "manager" or "worker"
	Description struct {
		Hostname string
		Engine   struct{ Plugins []struct{ Name string } }
	}
	Status        struct{ State, Addr string }
	ManagerStatus struct{ Addr string } // host:port
}

// HasPlugin reports whether the node has told the Swarm of a plugin.
func (n *Node) HasPlugin(name string) bool {
	return slices.Contains(n.Description.Engine.Plugins, struct{ Name string }{name})
}

// Nodes returns the nodes of the Swarm. Only a manager answers.
func (e Client) Nodes(ctx context.Context) (all []Node, err error) {
	err = e.Get(ctx, "/nodes", &all)
	return all, err
}
