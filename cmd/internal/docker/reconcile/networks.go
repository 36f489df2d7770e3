package reconcile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/docker/published"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// planEngineNetworks publishes the cluster's own networks, adopts those that this engine has created, and copies those of the
// other engines. An adopted network stays until it is removed on an engine while neither the original nor any container needs it.
func planEngineNetworks(s *snapshot, c *changes) {
	c.engine = new(engineChanges)
	own := &published.Snapshot{Engine: s.engine.networks, Role: s.role, Driver: s.driver, Plugin: s.engine.plugin, Port: s.engine.port}
	for _, n := range s.networks {
		switch {
		case n.Ingress, n.Docker.GetSwarm() != "": // a Swarm brings its networks to the other nodes
		case n.Docker == nil:
			own.Cluster = append(own.Cluster, published.Network{
				ID:       n.Id,
				Name:     n.Name,
				Subnets:  convert.Prefixes(n.Subnets),
				Internal: !n.WayOut,
			})
		default:
			c.engine.reserve = append(c.engine.reserve, convert.IPv4Subnet(n))
			needed, err := needsCopy(s, n)
			c.conflicts.add(networksCheck, "the Docker network "+n.Docker.Name, err)
			if needed {
				c.engine.copy = append(c.engine.copy, n)
			}
			if needsGateway(s, n) {
				c.engine.gateways = append(c.engine.gateways, n)
			}
		}
	}
	c.engine.published = published.Plan(own)
	c.engine.reserve = append(c.engine.reserve, avoided(s.engine.networks)...)
	for _, n := range s.engine.networks {
		switch {
		case len(n.Subnets()) == 0, driver.CreatedFrom(s.networks, driver.OriginID(&n)) != nil:
		case n.Driver == s.driver && n.Labels[driver.LabelOrigin] != "":
			c.engine.retire = append(c.engine.retire, n)
		case n.IPAM.Driver == s.driver, n.IPAM.Driver == dockerapi.NetDriver: // another name for a network of the cluster
		case n.Driver == s.driver:
			c.adopt = append(c.adopt, adoption{network: n})
		case n.Driver == dockerapi.NetDriver:
			c.engine.refuse = append(c.engine.refuse, n)
		}
	}
}

// avoided returns the subnets that docker_gwbridge may have on other hosts. Such a host could not get a network with that subnet.
func avoided(networks []dockerapi.Network) []netip.Prefix {
	for _, n := range networks {
		if n.Name == dockerapi.GatewayBridge {
			return convert.Prefixes(strings.Split(n.Labels[dockerapi.AvoidLabel], ","))
		}
	}
	return nil
}

// needsCopy reports whether this engine lacks the network of another, or why it cannot have it.
func needsCopy(s *snapshot, n *statev1.Network) (bool, error) {
	needed := true
	for _, o := range s.engine.networks {
		switch {
		case o.Name == dockerapi.GatewayBridge && n.WayOut && slices.ContainsFunc(o.Subnets(), convert.IPv4Subnet(n).Overlaps):
			return false, fmt.Errorf("its subnet %v overlaps with %s on this host: create it again with another --subnet",
				convert.IPv4Subnet(n), o.Name)
		case o.Name == n.Docker.Name && o.Driver != s.driver:
			return false, fmt.Errorf("this engine has another network of that name, with the driver %s: "+
				"remove that one (docker compose down, or docker network rm)", o.Driver)
		case o.Name == n.Docker.Name:
			needed = false
		}
	}
	return needed, nil
}

// needsGateway reports whether this host has to take an address on a network in bridge mode. It does so only when its engine has the
// network, because the host that has created it takes that as the proof.
func needsGateway(s *snapshot, n *statev1.Network) bool {
	if !convert.InBridgeMode(n) || s.engine.gateways[n.Id] {
		return false
	}
	return slices.ContainsFunc(s.engine.networks, func(o dockerapi.Network) bool { return driver.OriginID(&o) == n.Docker.Id })
}

// planSwarmNetworks adopts the networks of a Swarm, and removes those that it has lost once their tasks have stopped.
func planSwarmNetworks(s *snapshot, c *changes) {
	w, listed := s.swarm, map[string]bool{}
	if w.networks == nil {
		return
	}
	for _, n := range w.networks {
		listed[n.ID] = true
		if n.Driver == dockerapi.StackDriver && len(n.Subnets()) > 0 && driver.CreatedFrom(s.networks, n.ID) == nil {
			c.adopt = append(c.adopt, adoption{n, w.id})
		}
	}
	for _, n := range s.networks {
		uses := func(e *statev1.Endpoint) bool { return e.Network == n.Id && !endpoint.Idle(e) }
		if n.Docker.GetSwarm() == w.id && !listed[n.Docker.Id] && !slices.ContainsFunc(w.endpoints, uses) {
			c.removeNetworks = append(c.removeNetworks, n)
		}
	}
}
