package migrate

import (
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Traefik sends requests to a task's address on the network that the service's label names, or else its provider's setting. Without
// either, it takes any network of the task, even one that Traefik is not attached to. So each backend has the label while it is on
// both networks. A change of a service's label restarts nothing.
//
// While Traefik switches, its old tasks have only the source and its new ones only the destination. No label suits both. So the backends
// go without one meanwhile, and each task of Traefik follows its own setting.

const (
	dockerLabel = "traefik.docker.network"
	swarmLabel  = "traefik.swarm.network"
	// addedLabel holds the key of a label that the migration has added. It is a stored format.
	addedLabel = "overlayd.v1.added-label"
	// suspendedLabel holds a label that the migration has taken away for a while, as KEY=NETWORK. It is a stored format.
	suspendedLabel = "overlayd.v1.suspended-label"
)

var (
	providerFlag = lazyregexp.MustCompile(`(?i)^--providers\.(?:docker|swarm)\.network$`)
	// providerSetting also matches within a shell's command line. The second group is the network.
	providerSetting = lazyregexp.MustCompile(
		`(?i)(--providers\.(?:docker|swarm)\.network(?:=|\s+)|^TRAEFIK_PROVIDERS_(?:DOCKER|SWARM)_NETWORK=)["']?([\w.-]+)`)
)

// networkLabels returns the keys of a service's labels that name Traefik's network.
func networkLabels(s *spec) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Labels)), func(key string) bool { return !isNetworkLabel(key) })
}

func isNetworkLabel(key string) bool {
	return strings.EqualFold(key, dockerLabel) || strings.EqualFold(key, swarmLabel)
}

func hasLabelBelow(s *spec, prefix string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(s.Labels)), func(key string) bool {
		return strings.HasPrefix(strings.ToLower(key), prefix)
	})
}

func isBackend(s *spec) bool {
	return hasLabelBelow(s, "traefik.") && !strings.EqualFold(s.Labels["traefik.enable"], "false")
}

func isTraefik(s *spec) bool {
	return s.program() == "traefik" || len(providerSettings(s)) > 0
}

// setting is an argument or variable that names the provider's network.
type setting struct{ prefix, network string }

func providerSettings(s *spec) (out []setting) {
	c := &s.TaskTemplate.ContainerSpec
	words := slices.Concat(c.Command, c.Args, c.Env)
	for i, word := range words {
		if i > 0 && providerFlag.MatchString(words[i-1]) {
			out = append(out, setting{words[i-1] + " ", word})
		}
		for _, match := range providerSetting.FindAllStringSubmatch(word, -1) {
			out = append(out, setting{match[1], match[2]})
		}
	}
	return out
}

func renameProviderNetwork(d document, m *move) {
	for _, field := range []string{"Command", "Args", "Env"} {
		container, _ := d.object("TaskTemplate")["ContainerSpec"].(map[string]any)
		words, _ := container[field].([]any)
		previous := ""
		for i := range words {
			word, _ := words[i].(string)
			if providerFlag.MatchString(previous) && word == m.from.Name {
				word = m.to.Name
			}
			previous, words[i] = word, providerSetting.ReplaceAllStringFunc(word, func(match string) string {
				if providerSetting.FindStringSubmatch(match)[2] != m.from.Name {
					return match
				}
				return strings.TrimSuffix(match, m.from.Name) + m.to.Name
			})
		}
	}
}

// routedOver returns the ID of the network on which Traefik reaches a service without the label, or "" if that is unknown. For a
// network that moves, it returns the source. configured is set if a provider's setting names it.
func (p *planner) routedOver(s *spec) (id string, configured bool) {
	var own []string
	for _, at := range s.networks() {
		own = append(own, p.source(at.Target))
	}
	for _, proxy := range p.proxies {
		for _, x := range providerSettings(proxy) {
			if n := p.network(x.network); n != nil && slices.Contains(own, p.source(n.ID)) {
				return p.source(n.ID), true
			}
		}
	}
	for _, proxy := range p.proxies {
		for _, at := range proxy.networks() {
			if slices.Contains(own, p.source(at.Target)) {
				return p.source(at.Target), false
			}
		}
	}
	slices.Sort(own)
	if len(slices.Compact(own)) == 1 {
		return own[0], false
	}
	return "", false
}

// pin gives a backend the label, if it has none and Traefik reaches it over the networks of m.
func (p *planner) pin(s *spec, d document, m *move, network string) {
	if id, _ := p.routedOver(s); id != m.from.ID || !isBackend(s) || len(networkLabels(s)) > 0 || s.Labels[suspendedLabel] != "" {
		return
	}
	key := dockerLabel // Traefik 2 knows only this one, and Traefik 3 rejects a service with labels of both kinds
	if hasLabelBelow(s, "traefik.swarm.") {
		key = swarmLabel
	}
	d.object("Labels")[key], d.object("Labels")[addedLabel] = network, key
}

// relabel points Traefik to the destinations.
func (p *planner) relabel(s *spec, d document) {
	for _, m := range p.moves {
		if s.on(m.from.ID) {
			p.pin(s, d, &m, m.to.Name)
		}
		for _, key := range networkLabels(s) {
			if s.Labels[key] == m.from.Name {
				d.object("Labels")[key] = m.to.Name
			}
		}
	}
	p.resume(s, d)
}

// suspend takes a backend's label away, if that names a network of a move.
func (p *planner) suspend(s *spec, d document) {
	for _, key := range networkLabels(s) {
		if p.finalName(s.Labels[key]) != "" && p.suspends(s) {
			delete(d.object("Labels"), key)
			d.object("Labels")[suspendedLabel] = key + "=" + s.Labels[key]
		}
	}
}

// suspends reports whether a service is a backend on the network over which a switching Traefik routes.
func (p *planner) suspends(s *spec) bool {
	_, configured := p.routedOver(s)
	return isBackend(s) && !isTraefik(s) && configured
}

// resume gives a suspended label back, with the name of the destination.
func (p *planner) resume(s *spec, d document) {
	key, network, _ := strings.Cut(s.Labels[suspendedLabel], "=")
	if !isNetworkLabel(key) || p.finalName(network) == "" {
		return
	}
	d.object("Labels")[key] = p.finalName(network)
	delete(d.object("Labels"), suspendedLabel)
}

// routesWithoutLabels reports whether Traefik's own setting would choose the network that each backend's label names now.
func (p *planner) routesWithoutLabels(proxy *spec) bool {
	settings := providerSettings(proxy)
	if len(p.proxies) != 1 || len(settings) != 1 { // another Traefik may depend on the labels
		return false
	}
	network := p.finalName(settings[0].network)
	if network == "" {
		return false
	}
	for _, s := range p.affected {
		if !isBackend(&s.Spec) || isTraefik(&s.Spec) {
			continue
		}
		labels := networkLabels(&s.Spec)
		if !p.suspends(&s.Spec) || len(labels) > 1 || len(labels) == 1 && p.finalName(s.Spec.Labels[labels[0]]) != network {
			return false
		}
	}
	return true
}

// needsPin reports whether an added label must stay. Traefik's configuration file may still name the original network, and Traefik
// would then choose among the service's networks at random.
func (p *planner) needsPin(s *spec) bool {
	networks := map[string]bool{}
	for _, at := range s.networks() {
		networks[p.source(at.Target)] = true
	}
	ingress := len(s.meshPorts()) > 0
	_, configured := p.routedOver(s)
	return !p.Rollback && !configured && (len(networks) > 1 || ingress)
}

// unpin removes the label that pin has added.
func (p *planner) unpin(s *spec, d document) {
	if key := s.Labels[addedLabel]; key != "" && !p.needsPin(s) && p.finalName(s.Labels[key]) != "" {
		delete(d.object("Labels"), key)
		delete(d.object("Labels"), addedLabel)
	}
}
