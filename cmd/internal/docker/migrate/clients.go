package migrate

import (
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/lazyregexp"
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

func (p *planner) findCalls() map[*service]*calls {
	type address struct{ network, name string }
	named, out := map[address][]*service{}, map[*service]*calls{}
	for _, s := range p.affected {
		out[s] = new(calls)
		for _, at := range s.Spec.networks() {
			for _, name := range append([]string{s.Spec.Name}, at.Aliases...) {
				key := address{p.source(at.Target), strings.ToLower(name)}
				named[key] = append(named[key], s)
			}
		}
	}
	for _, client := range p.affected {
		words := map[[2]string]bool{}
		for _, match := range hostAndPort.FindAllStringSubmatch(strings.ToLower(strings.Join(p.settings(&client.Spec), "\n")), -1) {
			words[[2]string{strings.TrimPrefix(match[1], "tasks."), match[2]}] = true
		}
		for word := range words {
			for _, at := range client.Spec.networks() {
				for _, server := range named[address{p.source(at.Target), word[0]}] {
					if server == client {
						continue
					}
					out[server].clients = append(out[server].clients, client)
					if port, err := strconv.ParseUint(word[1], 10, 16); err == nil {
						out[server].ports = append(out[server].ports, uint16(port))
					}
				}
			}
		}
	}
	return out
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
