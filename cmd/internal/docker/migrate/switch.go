package migrate

import (
	"slices"
	"strings"
)

// A service switches if it goes from the sources to the destinations in one update, while its peers are on both. That saves a restart.
// Two services that switch share no network for a while, so they must not be peers. The plan spends this on the services whose restart
// costs requests: a proxy, and a service that is down while it restarts.

// proxyPrograms are reverse proxies that find their backends by the names in their configuration.
var proxyPrograms = []string{"nginx", "openresty", "haproxy", "varnish", "caddy", "envoy"}

func runsProxy(s *service) bool {
	return slices.ContainsFunc(proxyPrograms, func(name string) bool { return strings.Contains(s.Spec.program(), name) })
}

// isProxy reports whether a service only forwards requests to backends that are known. Its replicas do not talk to each other.
func (p *planner) isProxy(s *service) bool {
	if isTraefik(&s.Spec) {
		return true
	}
	return runsProxy(s) && len(s.Spec.EndpointSpec.Ports) > 0 && len(p.serversOf(s)) > 0
}

// chooseSwitchers returns the services that switch. The order of the candidates does not depend on the progress, so a resumed
// migration makes the same choice.
func (p *planner) chooseSwitchers() (chosen []*service) {
	var candidates []*service
	for _, s := range p.affected {
		if p.isSwitching(s) {
			chosen = append(chosen, s)
		} else if p.canSwitch(s) {
			candidates = append(candidates, s)
		}
	}
	// The sources may be the reason for a rollback. Clients could then not become healthy before their server is on the destination.
	failing := slices.ContainsFunc(p.affected, func(s *service) bool { return !s.job() && s.unsettled() != nil })
	if p.Rollback && failing {
		return chosen
	}
	slices.SortStableFunc(candidates, func(a, b *service) int { return p.rank(a) - p.rank(b) })
	for _, s := range candidates {
		if !slices.ContainsFunc(chosen, func(other *service) bool { return p.arePeers(s, other) }) {
			chosen = append(chosen, s)
		}
	}
	return chosen
}

// rank is lower for a service whose restart is likely to cost more requests.
func (p *planner) rank(s *service) int {
	switch {
	case p.isProxy(s):
		return 0
	case s.Spec.writesLocalData():
		return 1
	case len(s.Spec.EndpointSpec.Ports) > 0:
		return 2
	}
	return 3
}

// isSwitching reports whether the spec has switched, and some task has not.
func (p *planner) isSwitching(s *service) bool {
	if s.job() || p.onSource(s) {
		return false
	}
	return p.anyMove(func(m *move) bool { return s.Spec.on(m.to.ID) && s.hasTaskOff(m.to.ID) && s.hasTaskOn(m.from.ID) })
}

func (p *planner) canSwitch(s *service) bool {
	begun := p.anyMove(func(m *move) bool { return s.Spec.on(m.from.ID) && s.Spec.on(m.to.ID) })
	if s.job() || s.replicas() == 0 || !p.onSource(s) || begun {
		return false
	}
	if slices.ContainsFunc(p.affected, func(client *service) bool { return p.mayKeepAddress(client, s) }) {
		return false
	}
	if isTraefik(&s.Spec) {
		return p.routesWithoutLabels(&s.Spec)
	}
	return p.isProxy(s) || s.interrupted()
}

// mayKeepAddress reports whether a client may have resolved a server's name only once. It would lose that server at the switch.
func (p *planner) mayKeepAddress(client, server *service) bool {
	if client == server || !runsProxy(client) || !p.shareNetwork(client, server) {
		return false
	}
	if p.isNamedBy(server, client) {
		return true
	}
	namesAreInImage := len(p.serversOf(client)) == 0
	return namesAreInImage && !server.Spec.writesLocalData()
}

// shareNetwork considers only the networks that move.
func (p *planner) shareNetwork(a, b *service) bool {
	return p.anyMove(func(m *move) bool {
		return (a.Spec.on(m.from.ID) || a.Spec.on(m.to.ID)) && (b.Spec.on(m.from.ID) || b.Spec.on(m.to.ID))
	})
}

// arePeers reports whether two services may talk to each other. Only a proxy is known not to talk to some.
func (p *planner) arePeers(a, b *service) bool {
	if !p.shareNetwork(a, b) {
		return false
	}
	if p.isNamedBy(a, b) || p.isNamedBy(b, a) {
		return true
	}
	if isTraefik(&a.Spec) && isBackend(&b.Spec) || isTraefik(&b.Spec) && isBackend(&a.Spec) {
		return true
	}
	return p.isProxy(a) == p.isProxy(b)
}

func (p *planner) switches(s *service) bool { return slices.Contains(p.switchers, s) }

func (p *planner) planSwitch() {
	if slices.ContainsFunc(p.switchers, func(s *service) bool { return isTraefik(&s.Spec) }) {
		p.planSuspend()
	}
	var steps []Step
	for _, s := range p.affected {
		if p.switches(s) {
			steps = append(steps, Step{Name: s.Spec.Name, service: s, edit: p.switchNetworks, waits: !p.onSource(s), moved: p.hasLeft})
		}
	}
	p.add(Switch, steps)
}

// planSuspend includes the backends that have yet to get their label with the destination.
func (p *planner) planSuspend() {
	var steps []Step
	for _, s := range p.affected {
		getsLabel := p.untouched(s) && p.suspends(&s.Spec) && s.Spec.Labels[suspendedLabel] == ""
		if !s.job() && (getsLabel || edit(p.suspend).changes(&s.Spec)) {
			steps = append(steps, Step{Name: s.Spec.Name, service: s, edit: p.suspend})
		}
	}
	p.add(Suspend, steps)
}
