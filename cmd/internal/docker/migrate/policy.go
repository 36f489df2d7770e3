package migrate

import (
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/coverage"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// warnOfPolicies names the networks on which network policy will not protect a service or a container after the move.
func (p *planner) warnOfPolicies() {
	if len(p.moves) == 0 {
		return
	}
	if p.Rollback && p.cluster.policiesUnknown {
		p.warn("It is unknown which network policies end with the rollback, because overlayd does not list them. Docker's overlays enforce none.")
	}
	snapshot := coverage.Snapshot{Worlds: p.worlds()}
	for _, s := range p.affected {
		snapshot.Containers = append(snapshot.Containers, p.serviceAfterwards(s))
	}
	for _, c := range p.containers {
		if p.anyMove(func(m *move) bool { return c.on(m.from.Name) || c.on(m.to.Name) }) {
			snapshot.Containers = append(snapshot.Containers, p.containerAfterwards(c))
		}
	}
	for _, g := range coverage.Gaps(&snapshot) {
		if g.Kind == coverage.OtherNetwork {
			p.warn("Afterwards, %s. Only overlayd's networks enforce policies.", g.Problem())
		}
	}
	if !p.Rollback {
		return
	}
	// The labels of another host's container are unknown here, so the policies that select anything are named as well.
	for _, m := range p.moves {
		var names []string
		for _, x := range p.cluster.policies {
			if x.Network == p.clusterName(m.from.Name) && x.Selected > 0 && x.Mode != policyfile.Audit {
				names = append(names, x.Name)
			}
		}
		if len(names) > 0 {
			p.warn("Each network policy of %s ends with that network: %s.", m.from.Name, coverage.List(names))
		}
	}
}

// clusterName returns overlayd's name for a Docker network.
func (p *planner) clusterName(docker string) string {
	for _, n := range p.cluster.networks {
		if n.DockerName == docker && n.Name != "" {
			return n.Name
		}
	}
	return policyfile.NetworkKey(docker)
}

// worlds returns the selectors of the policies from files, by network. Their rules do not matter here.
func (p *planner) worlds() map[string]*policy.World {
	worlds := map[string]*policy.World{}
	for _, x := range p.cluster.policies {
		selector, err := policyfile.ParseSelector(x.Select)
		if x.Source != "file" || err != nil {
			continue
		}
		if worlds[x.Network] == nil {
			worlds[x.Network] = new(policy.World)
		}
		w := worlds[x.Network]
		isolates := [2]bool{policy.Ingress: slices.Contains(x.Isolates, "ingress"), policy.Egress: slices.Contains(x.Isolates, "egress")}
		w.Policies = append(w.Policies, policy.Policy{Group: x.Network, Name: x.Name, Selector: selector, Audit: x.Mode == policyfile.Audit, Isolates: isolates})
	}
	return worlds
}

func (p *planner) serviceAfterwards(s *service) coverage.Container {
	name, labels := strings.ToLower(s.Spec.Name), s.Spec.TaskTemplate.ContainerSpec.Labels
	c := coverage.Container{Name: s.Spec.Name, Label: policyfile.Enforces(labels)}
	for _, at := range s.Spec.networks() {
		names := append([]string{name, strings.TrimPrefix(name, strings.ToLower(s.Spec.stack())+"_")}, at.Aliases...)
		p.addNetwork(&c, p.names[at.Target], policy.Subject{Names: names, Labels: labels})
	}
	return c
}

func (p *planner) containerAfterwards(x *container) coverage.Container {
	c := coverage.Container{Name: x.name, Label: policyfile.Enforces(x.labels)}
	for _, name := range slices.Sorted(maps.Keys(x.networks)) {
		names := append([]string{strings.ToLower(x.name)}, x.networks[name].Aliases...)
		p.addNetwork(&c, name, policy.Subject{Names: names, Labels: x.labels})
	}
	return c
}

// addNetwork adds to c what becomes of one of its networks. A policy that is declared on either network of a move counts.
func (p *planner) addNetwork(c *coverage.Container, name string, subject policy.Subject) {
	final := p.network(name)
	if final == nil {
		return // it was removed meanwhile
	}
	declaredOn, after := []dockerapi.Network{final.Network}, final.Network
	for _, m := range p.moves {
		if name == m.from.Name || name == m.to.Name {
			declaredOn, after = []dockerapi.Network{m.from, m.to}, m.to
		}
	}
	for _, n := range declaredOn {
		subject.Group = p.clusterName(n.Name)
		c.Subjects = append(c.Subjects, subject)
	}
	if !strings.HasPrefix(after.Driver, "overlayd") {
		c.Foreign = append(c.Foreign, "Docker's network "+after.Name)
	}
}
