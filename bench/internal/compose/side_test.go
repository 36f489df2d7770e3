//go:build e2e

package compose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
)

const (
	shopSubnet    = "10.42.0.0/24"
	shopFirst     = "10.42.0.1"
	shopBroadcast = "10.42.0.255"
	shopMembers   = 5 // the containers that keep running

	sourcePort = 80 // of serveSources in containers
	hostPort   = 98 // of serveSources on the hosts and outside
)

// shopServices get this machine's /usr, because most images look names up with glibc, and BusyBox has another `hostname`.
const shopServices = `
x-common: &common
  image: busybox
  command: sleep 1d
  stop_grace_period: 0s
  volumes: ["/usr:/usr:ro"]
  expose: [80]
  extra_hosts: ["host.docker.internal:host-gateway"]
services:
  a:
    <<: *common
    ports: ["8080:80", "127.0.0.1:8081:80", "80"]
    links: ["b:b-link", "web:near"]
    networks: {default: {aliases: [a-alias]}}
  b:
    <<: *common
    ports: ["8090:80", "127.0.0.1:8091:80", "80"]
    links: ["web:near"]
    networks: {default: {aliases: [b-alias]}}
  db: {<<: *common, container_name: the-db, hostname: dbhost}
  web: *common
  gone: *common`

// side is the project "shop" on one kind of network. On the bridge, first and second are the same host.
type side struct {
	project
	first, second *host
	a, b          *viewpoint
	containers    []*container
}

// container is a running container of a side.
type container struct {
	host                             *host
	name, service, hostname, address string
	pid                              string // on its host
}

// viewpoint is a container that observes.
type viewpoint struct {
	*container
	peer                    *container // on the other host, if there is one
	outside                 netns
	fixedPort, loopbackPort string            // that it publishes
	roles                   map[string]string // by address
}

func newSide(first, second *host, network string) *side {
	file := withNetwork(shopServices, fmt.Sprintf("%s, ipam: {config: [{subnet: %s}]}", network, shopSubnet))
	return &side{project: first.newProject("shop", file), first: first, second: second}
}

// start runs a and one web on the first host, and the other containers on the second.
func (s *side) start() {
	if s.first == s.second {
		s.first.compose(s.project, "up --detach --scale web=2")
		return
	}
	s.first.up(s.project, "web a")
	s.second.awaitNetwork(s.project)
	s.second.up(s.project, "web db gone b")
}

// prepare stops the container "gone", and starts the servers in the others.
func (s *side) prepare(t *testing.T, outside netns) {
	for _, h := range slices.Compact([]*host{s.first, s.second}) {
		s.containers = append(s.containers, h.containers()...)
		netns(h.Netns()).serveSources(t, hostPort)
	}
	a, b, gone := s.of("a"), s.of("b"), s.of("gone")
	b.awaitName(a.name, a.address)
	a.awaitName(b.name, b.address)
	a.awaitName(gone.name, gone.address) // or else it could not be forgotten
	s.second.Sh("docker stop %s", gone.name)
	a.awaitName(gone.name, unknown)
	for _, c := range s.containers {
		if c != gone {
			c.netns().serveSources(t, sourcePort)
			c.netns().answerRollCalls(t)
		}
	}
	s.a = &viewpoint{container: a, peer: b, outside: outside, fixedPort: "8080", loopbackPort: "8081", roles: s.roles(a, b)}
	s.b = &viewpoint{container: b, peer: a, outside: outside, fixedPort: "8090", loopbackPort: "8091", roles: s.roles(b, a)}
}

func (s *side) of(service string) *container {
	i := slices.IndexFunc(s.containers, func(c *container) bool { return c.service == service })
	if i < 0 {
		s.first.t.Fatalf("the service %s does not run", service)
	}
	return s.containers[i]
}

// roles names the addresses that a container can meet. Their numbers are not the same on both sides.
func (s *side) roles(self, peer *container) map[string]string {
	roles := map[string]string{rig.Gateway: "outside", self.host.address(): "host", shopFirst: "gateway"}
	for _, c := range s.containers {
		roles[c.address] = c.service
	}
	roles[self.address], roles[peer.address] = "self", "peer"
	for _, a := range addressesIn(self.host.Sh("ip -brief -4 address show to %s", shopSubnet)) {
		roles[a] = "gateway" // each host has an address of its own on the network
	}
	for _, a := range addressesIn(self.host.Sh("ip -brief -4 address show label docker_gwbridge")) {
		roles[a] = "gwbridge"
	}
	for _, a := range addressesIn(self.sh("ip -brief -4 address show label eth1")) {
		roles[a] = "self-on-gwbridge"
	}
	return roles
}

func addressesIn(listing string) (addresses []string) {
	for word := range strings.FieldsSeq(listing) {
		if prefix, err := netip.ParsePrefix(word); err == nil {
			addresses = append(addresses, prefix.Addr().String())
		}
	}
	return addresses
}

// byRole replaces the addresses in a text, and reduces its white space.
func (v *viewpoint) byRole(text string) string {
	words := strings.Fields(text)
	for i, word := range words {
		address := strings.TrimPrefix(word, "::ffff:")
		if role, ok := v.roles[address]; ok {
			words[i] = strings.TrimSuffix(word, address) + role
		}
	}
	return strings.Join(words, " ")
}

func (h *host) containers() (all []*container) {
	const format = `{{slice .Name 1}} {{index .Config.Labels "com.docker.compose.service"}} {{.Config.Hostname}} ` +
		`{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}} {{.State.Pid}}`
	for line := range strings.Lines(h.Sh("docker inspect --format '%s' $(docker ps --quiet)", format)) {
		c := &container{host: h}
		if _, err := fmt.Sscan(line, &c.name, &c.service, &c.hostname, &c.address, &c.pid); err != nil {
			h.t.Fatalf("a container of %s is %q: %v", h.Name, line, err)
		}
		all = append(all, c)
	}
	return all
}

func (c *container) netns() netns { return netns(c.host.Path("/proc/" + c.pid + "/ns/net")) }

// sh returns what a script prints in the container, even if it fails. nsenter takes a fraction of the CPU time of `docker exec`.
func (c *container) sh(script string) string {
	out, _ := rig.Try(script, strings.Fields(c.host.Prefix()+"nsenter --all --target "+c.pid)...)
	return out
}

// unknown is the result of a lookup without an answer.
const unknown = "unknown"

// lookUp returns the IPv4 addresses of a name.
func (c *container) lookUp(name string) string {
	return c.sh(fmt.Sprintf("getent ahostsv4 %s | grep STREAM | cut -d ' ' -f 1 | sort -u || echo %s", name, unknown))
}

func (c *container) awaitName(name, want string) {
	c.host.t.Helper()
	rig.Await(c.host.t, fmt.Sprintf("%s to be %s in %s", name, want, c.name), func() error {
		if got := c.lookUp(name); got != want {
			return fmt.Errorf("it is %q", got)
		}
		return nil
	})
}
