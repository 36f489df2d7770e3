package migrate

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// A network cannot be removed while a container runs on it, and a stopped container could not start without its ID. So a move in
// place disconnects the containers of this engine, and connects them again. It cannot reach those of other engines.

const taskLabel = "com.docker.swarm.task.id"

// readGuests inspects the containers of this engine that are on some networks, and those of an unfinished move.
func (m *Migration) readGuests(ctx context.Context, s *snapshot, networks []string) error {
	var found []struct {
		ID     string `json:"Id"`
		Labels map[string]string
	}
	if len(networks) > 0 {
		query := dockerapi.Filters(map[string][]string{"network": networks})
		if err := m.Docker.Get(ctx, "/containers/json?all=1&"+query, &found); err != nil {
			return fmt.Errorf("list the containers: %w", err)
		}
	}
	var ids []string
	for _, c := range found {
		if c.Labels[taskLabel] == "" {
			ids = append(ids, c.ID)
		}
	}
	if s.ledger.moving != nil {
		for _, g := range s.ledger.moving.Guests {
			ids = append(ids, g.ID)
		}
	}
	for _, id := range ids {
		if s.container(id) != nil {
			continue
		}
		c := &container{id: id, name: shortID(id), local: true}
		exists, err := m.inspect(ctx, c)
		if err != nil {
			return err
		}
		if exists {
			s.containers = append(s.containers, c)
		}
	}
	return nil
}

func (s *snapshot) container(id string) *container {
	if i := slices.IndexFunc(s.containers, func(c *container) bool { return c.id == id }); i >= 0 {
		return s.containers[i]
	}
	return nil
}

// checkGuests refuses the containers that cannot leave a network and come back.
func (p *planner) checkGuests(n *dockerapi.Network) {
	for _, c := range p.containers {
		switch {
		case !c.on(n.Name):
		case !c.local:
			p.refuse("the container %s on %s keeps the network %s from being removed: "+
				"run `docker network disconnect %[3]s %[1]s` there, and connect it again afterwards", c.name, c.host, n.Name)
		case c.createdOn(n) && c.mode != n.Name:
			p.changes(startKind, c.name, "the container "+c.name+" can start again",
				"it was created with the ID of "+n.Name+", which ends", "create it again with the network's name")
		default:
			p.keeps(startKind, c.name, fmt.Sprintf("the container %s is on %s, with its aliases and any fixed address", c.name, n.Name))
		}
	}
	if n.Attachable && len(p.nodes) > 1 {
		p.warn("Stopped containers on other nodes cannot start on %s afterwards. "+
			"Run `docker network disconnect` and `docker network connect` for them.", n.Name)
	}
}

// guestsOf returns the local containers on some networks.
func (s *snapshot) guestsOf(networks []string) (out []guest) {
	for _, c := range s.containers {
		g := guest{ID: c.id, Name: c.name, Node: s.NodeID, CreatedOn: c.mode, Networks: map[string]dockerapi.Endpoint{}}
		for _, name := range networks {
			if c.local && c.on(name) {
				g.Networks[name] = c.settings(name)
			}
		}
		if len(g.Networks) > 0 {
			out = append(out, g)
		}
	}
	return out
}

// connection is a container on a network.
type connection struct {
	container *container
	network   *dockerapi.Network
	settings  dockerapi.Endpoint
}

// missingConnections returns those that the local guests of a record had, and lack now. Docker needs a container's first network first.
func (s *snapshot) missingConnections(r *record) (out []connection) {
	for _, g := range r.Guests {
		c, first := s.container(g.ID), len(out)
		for _, name := range slices.Sorted(maps.Keys(g.Networks)) {
			if c == nil || !c.local || c.on(name) {
				continue
			}
			at := len(out)
			if name == g.CreatedOn {
				at = first
			}
			out = slices.Insert(out, at, connection{c, s.network(name), g.Networks[name]})
		}
	}
	return out
}

// warnOfGuests covers a move that has begun on another manager.
func (p *planner) warnOfGuests(r *record) {
	for _, g := range r.Guests {
		if g.Node == p.NodeID {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(g.Networks)) {
			words, settings := []string{"docker network connect"}, g.Networks[name]
			for _, alias := range settings.Aliases {
				words = append(words, "--alias", alias)
			}
			if settings.IPAMConfig != nil && settings.IPAMConfig.IPv4Address != "" {
				words = append(words, "--ip", settings.IPAMConfig.IPv4Address)
			}
			p.warn("This manager cannot connect the container %s. Continue on %s, or run `%s` there afterwards.",
				g.Name, p.hostnames([]string{g.Node}), strings.Join(append(words, name, g.Name), " "))
		}
	}
}
