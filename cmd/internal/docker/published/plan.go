package published

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// label marks the published networks, with the ID of the cluster's network.
const label = "overlayd.network"

// Name suffixes of the two Docker networks that services need. Cluster network names have no underscores, so these
// cannot collide. Swarm managers distribute only a network's name, its driver and the name of its config-only network.
// Each engine therefore has a config-only network, and one Swarm network refers to it.
const (
	swarmSuffix    = "_swarm"
	SettingsSuffix = "_settings"
)

// ingress is the name of Swarm's built-in ingress network, which uses Docker's overlay driver.
const ingress = "ingress"

// Network is a network of the cluster.
type Network struct {
	ID, Name string
	Subnets  []netip.Prefix
	Internal bool
}

// Snapshot is the input of Plan.
type Snapshot struct {
	Cluster []Network
	Engine  []dockerapi.Network
	Role    dockerapi.Swarm
	Driver  string // the name of the daemon's own plugin
	Plugin  bool   // dockerapi.NetDriver is enabled
	Port    int    // the UDP port that overlayd cannot share with Docker's overlay driver, or 0
}

// Changes are the differences between an engine's networks and the cluster's.
type Changes struct {
	Remove   []dockerapi.Network // gone from the cluster
	Replace  []dockerapi.Network // with the wrong egress setting; Create has their successors
	Create   []dockerapi.Network
	Problems map[string]string // by the name of the Docker network
}

// Plan compares the engine's networks with the cluster's. It is a pure function.
func Plan(s *Snapshot) *Changes {
	c := &Changes{Problems: map[string]string{}}
	kept := map[string]string{}  // the drivers of the Docker networks that stay, by name
	present := map[string]bool{} // IDs of the cluster's networks that the engine has, under any name
	for _, n := range s.Engine {
		switch {
		case s.changed(n):
			c.Replace = append(c.Replace, n)
		case s.stale(n):
			c.Remove = append(c.Remove, n)
		default:
			kept[n.Name] = n.Driver
			if n.Driver == s.Driver {
				present[n.Labels[label]] = true
			}
		}
		// Docker reports no conflict; containers on its overlay networks just fail to start. Only managers know the port.
		if n.Name == ingress && n.Scope == dockerapi.ScopeSwarm && s.Port != 0 && s.Role.Cluster.DataPathPort == s.Port {
			c.Problems[ingress] = fmt.Sprintf("the Docker Swarm wants UDP port %d for its own overlay networks, "+
				"and overlayd cannot share it without the feature tunnel-gro, so containers on these networks do not start: "+
				"turn that feature on (`overlayctl status` says why it is off), set another underlay.port on all hosts, "+
				"or create the Swarm again with `docker swarm init --data-path-port %d`", s.Port, s.Port+1)
		}
	}
	for _, n := range s.Cluster {
		if other, taken := kept[n.Name]; taken && other != s.Driver {
			c.Problems[n.Name] = fmt.Sprintf("network %s: the Docker engine has another network of that name, with driver %s: "+
				"rename one, or make one of another name: docker network create -d %s --ipam-driver %s --subnet %v NAME",
				n.Name, other, s.Driver, s.Driver, n.Subnets[0])
		}
		for _, want := range s.wanted(n) {
			_, nameTaken := kept[want.Name]
			alreadyPublished := want.Name == n.Name && present[n.ID]
			if !nameTaken && !alreadyPublished {
				c.Create = append(c.Create, want)
			}
		}
	}
	return c
}

// wanted returns the Docker networks that this engine creates for n.
func (s *Snapshot) wanted(n Network) []dockerapi.Network {
	labels := map[string]string{label: n.ID}
	local := dockerapi.Network{Name: n.Name, Driver: s.Driver, Internal: n.Internal, Labels: labels}
	local.SetSubnets(s.Driver, n.Subnets)
	if !s.Plugin {
		return []dockerapi.Network{local}
	}
	settings := dockerapi.Network{Name: n.Name + SettingsSuffix, ConfigOnly: true, Labels: labels}
	settings.SetSubnets(dockerapi.NetDriver, n.Subnets)
	if !s.Role.ControlAvailable {
		return []dockerapi.Network{local, settings}
	}
	return []dockerapi.Network{local, settings, {
		Name: n.Name + swarmSuffix, Driver: dockerapi.NetDriver, Scope: dockerapi.ScopeSwarm, Attachable: true, Internal: n.Internal,
		ConfigFrom: &dockerapi.ConfigFrom{Network: settings.Name},
	}}
}

// stale reports whether the cluster has lost n. A Swarm network goes together with its config-only network.
func (s *Snapshot) stale(n dockerapi.Network) bool {
	if n.Scope == dockerapi.ScopeSwarm {
		i := slices.IndexFunc(s.Engine, func(o dockerapi.Network) bool { return o.Name == n.Settings() })
		if i < 0 {
			return false
		}
		n = s.Engine[i]
	}
	id := n.Labels[label]
	createdByOverlayd := id != "" && (n.Driver == s.Driver || n.ConfigOnly)
	return createdByOverlayd && !slices.ContainsFunc(s.Cluster, func(c Network) bool { return c.ID == id })
}

// changed reports whether n differs from its network in the cluster in the egress setting.
func (s *Snapshot) changed(n dockerapi.Network) bool {
	return slices.ContainsFunc(s.Cluster, func(c Network) bool {
		forContainers := n.Driver == s.Driver && n.Labels[label] == c.ID
		forServices := n.Settings() == c.Name+SettingsSuffix
		return (forContainers || forServices) && n.Internal != c.Internal
	})
}
