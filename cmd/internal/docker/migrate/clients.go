package migrate

import (
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// A client may keep the address that it resolved at its start, as nginx does. That address ends when its server leaves the source
// network. So clients leave first, and resolve the name on the destination. The Swarm does not know who calls whom. This file
// guesses it from the names in each service's arguments, environment and configs. A wrong guess only changes the order.

// hostAndPort matches a word that may be a host name, and its port.
var hostAndPort = lazyregexp.MustCompile(`([\w.-]+)(?::(\d{1,5})\b)?`)

// settings returns the texts that configure a service's program.
func (p *planner) settings(s *spec) []string {
	c := &s.TaskTemplate.ContainerSpec
	texts := slices.Concat(c.Command, c.Args, c.Env)
	for _, ref := range c.Configs {
		texts = append(texts, p.configTexts[ref.ConfigID])
	}
	return texts
}

// calls holds what the other services' settings say about one service.
type calls struct {
	clients []*service
	ports   []uint16
}

// serversOf returns the services that a service names.
func (p *planner) serversOf(client *service) []*service {
	return slices.DeleteFunc(slices.Clone(p.affected), func(s *service) bool { return !p.isNamedBy(s, client) })
}

func (p *planner) isNamedBy(server, client *service) bool {
	return slices.Contains(p.calls[server].clients, client)
}

// findCalls guesses the clients of each affected service, and the ports that they use. A client is another affected service whose
// settings contain a name that the server has on a network of both. The lists may have duplicates.
func (p *planner) findCalls() map[*service]*calls {
	out := map[*service]*calls{}
	for _, s := range p.affected {
		out[s] = new(calls)
	}
	byName := p.servicesByName()
	for _, client := range p.affected {
		for ref := range p.hostReferences(&client.Spec) {
			for _, server := range p.resolveFor(client, ref.host, byName) {
				out[server].clients = append(out[server].clients, client)
				if port, err := strconv.ParseUint(ref.port, 10, 16); err == nil {
					out[server].ports = append(out[server].ports, uint16(port))
				}
			}
		}
	}
	return out
}

// scopedName is a lower-case DNS name on a network. The destination of a move counts as its source.
type scopedName struct{ network, name string }

// servicesByName indexes the affected services by their names and aliases.
func (p *planner) servicesByName() map[scopedName][]*service {
	byName := map[scopedName][]*service{}
	for _, s := range p.affected {
		for _, at := range s.Spec.networks() {
			for _, name := range append([]string{s.Spec.Name}, at.Aliases...) {
				key := scopedName{p.source(at.Target), strings.ToLower(name)}
				byName[key] = append(byName[key], s)
			}
		}
	}
	return byName
}

// hostReference is a word that may be a host name. port is "" if none follows it.
type hostReference struct{ host, port string }

// hostReferences returns the possible host names in a service's settings, in lower case. tasks.NAME counts as NAME.
func (p *planner) hostReferences(s *spec) map[hostReference]bool {
	text := strings.ToLower(strings.Join(p.settings(s), "\n"))
	refs := map[hostReference]bool{}
	for _, match := range hostAndPort.FindAllStringSubmatch(text, -1) {
		refs[hostReference{host: strings.TrimPrefix(match[1], "tasks."), port: match[2]}] = true
	}
	return refs
}

// resolveFor returns the other services that have a name on the networks of a client.
func (p *planner) resolveFor(client *service, name string, byName map[scopedName][]*service) (servers []*service) {
	for _, at := range client.Spec.networks() {
		for _, server := range byName[scopedName{p.source(at.Target), name}] {
			if server != client {
				servers = append(servers, server)
			}
		}
	}
	return servers
}

// depths returns a number for each service that is higher than those of its clients, except within a cycle. Without other evidence,
// services with published ports come first, and those that write to a mount last.
func (p *planner) depths() map[*service]int {
	depths := map[*service]int{}
	var visit func(*service) int
	visit = func(s *service) int {
		if _, seen := depths[s]; seen {
			return depths[s]
		}
		switch {
		case isTraefik(&s.Spec):
			depths[s] = 0
			return 0
		case len(s.Spec.EndpointSpec.Ports) > 0:
			depths[s] = 0
		case slices.ContainsFunc(s.Spec.TaskTemplate.ContainerSpec.Mounts, func(m mount) bool { return !m.ReadOnly }):
			depths[s] = 2
		default:
			depths[s] = 1
		}
		for _, client := range p.calls[s].clients {
			depths[s] = max(depths[s], visit(client)+1)
		}
		return depths[s]
	}
	for _, s := range p.affected {
		visit(s)
	}
	return depths
}
