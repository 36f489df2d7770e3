package migrate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

const composeProjectLabel = "com.docker.compose.project"

// container is a running container of `docker run` on attachable networks.
type container struct {
	id, name string
	host     string // the name of its node
	engine   string // the version of Docker there
	local    bool
	networks map[string]dockerapi.Endpoint // by name; the settings are known only if it is local

	// These are known only if it is local.
	mode    string // the name or ID of the network on which it was created; Docker cannot change it
	project string // of Compose; "" = none
	labels  map[string]string
	running bool
}

// settings returns what a container needs to join the successor of a network.
func (c *container) settings(network string) dockerapi.Endpoint {
	e := c.networks[network]
	e.Aliases = slices.DeleteFunc(slices.Clone(e.Aliases), func(name string) bool { return name == shortID(c.id) }) // Docker adds that
	return e
}

// awaits reports whether a container has yet to join the destination of a move.
func (c *container) awaits(m *move) bool {
	return c.on(m.from.Name) && (m.from.Name == m.to.Name || !c.on(m.to.Name))
}

func (c *container) on(network string) bool { _, is := c.networks[network]; return is }

func (c *container) createdOn(n *dockerapi.Network) bool {
	const shortestID = 12 // anything shorter is more likely a name
	return c.mode == n.Name || len(c.mode) >= shortestID && strings.HasPrefix(n.ID, c.mode)
}

// needs reports whether the container could not start again after it has left a network.
func (c *container) needs(n *dockerapi.Network) bool {
	return c.createdOn(n) && checksNetworkMode(c.engine)
}

// checksNetworkMode reports whether an engine looks for the network on which a container was created whenever it attaches it to
// another. That fails for an overlay that has no other container on the host. An unknown version counts as a new one.
func checksNetworkMode(version string) bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		return true
	}
	return slices.Compare([]int{major, minor, patch}, []int{24, 0, 7}) >= 0
}

// compareStarts lists the containers that stay on a network so that they can start again.
func (p *planner) compareStarts() {
	for _, c := range p.containers {
		for _, m := range p.moves {
			if c.local && c.on(m.from.Name) && c.needs(&m.from) {
				p.keeps(startKind, c.name, fmt.Sprintf("the container %s can start again while %s exists", c.name, m.from.Name))
			}
		}
	}
}

func (p *planner) warnOfContainer(c *container, m *move) {
	from, to := m.from.Name, m.to.Name
	if c.local {
		p.warnOfNetworkMode(c, m)
		return
	}
	if !c.on(from) {
		return
	}
	if !c.on(to) {
		p.warn("The container %s runs on %s. The migration waits until you run `%s` there.", c.name, c.host, connectCommand(c, m))
		return
	}
	p.warn("The container %s stays on %s too. Afterwards, run `docker network disconnect %[2]s %[1]s` on %[3]s. "+
		"If it was created on %[2]s, create it again on %[4]s instead, or Docker 24.0.7 and later may fail to start it.",
		c.name, from, c.host, to)
}

// warnOfNetworkMode also applies to an older engine, because its upgrade would bring the failure.
func (p *planner) warnOfNetworkMode(c *container, m *move) {
	from, to := m.from.Name, m.to.Name
	moves := c.on(from) || c.on(to)
	if !moves || !c.createdOn(&m.from) {
		return
	}
	text := fmt.Sprintf("The container %s was created on %s, so Docker 24.0.7 and later may fail to start it on %s.", c.name, from, to)
	if c.project == "" {
		text += fmt.Sprintf(" Afterwards, create it again with `--network %s`.", to)
	} else {
		text += fmt.Sprintf(" Afterwards, name %s in the file of the Compose project %s, and run `docker compose up -d`.", to, c.project)
	}
	if c.on(from) && c.needs(&m.from) {
		text += " It stays on both networks until then."
	}
	p.warn("%s", text)
}

func connectCommand(c *container, m *move) string {
	return "docker network connect " + connectTarget(&m.to) + " " + c.name
}

// connectTarget names a network for `docker network connect`. Until an engine has a Swarm's network, it takes a name such as "db" for
// the start of a local network's ID.
func connectTarget(n *dockerapi.Network) string {
	hexadecimal := strings.Trim(n.Name, "0123456789abcdef") == ""
	if hexadecimal && n.ID != "" {
		return n.ID
	}
	return n.Name
}
