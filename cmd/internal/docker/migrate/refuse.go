package migrate

import (
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api"
)

// findRefusals looks for what would make an update fail or hang. A rollback may be the cure for that, so it has fewer conditions.
func (p *planner) findRefusals() {
	if len(p.out.Steps) == 0 {
		return
	}
	if !p.Rollback || p.has(Attach) { // new tasks get an interface from overlayd
		p.checkNodes()
	}
	for _, m := range p.moves {
		p.checkNetwork(&m.from)
	}
	for _, s := range p.affected {
		if !p.onSource(s) {
			continue
		}
		p.checkReady(s)
		if !s.job() {
			p.checkPlacement(s, s.heldOn(), s.Spec.update().Order == startFirst)
			p.checkNetworkLabels(s)
		}
	}
}

// checkNetwork refuses a network whose addresses overlayd cannot serve.
func (p *planner) checkNetwork(n *dockerapi.Network) {
	switch {
	case p.Rollback:
	case n.EnableIPv6:
		p.refuse("the network %s has IPv6, which a Swarm does not assign for %s: name only the other networks",
			n.Name, dockerapi.StackDriver)
	case n.Settings() != "" || n.IPAM != nil && n.IPAM.Driver != "" && n.IPAM.Driver != "default":
		p.refuse("the network %s takes its addresses from --config-from or an IPAM plugin, which overlayd cannot use: "+
			"name only the other networks", n.Name)
	}
}

func (p *planner) checkNodes() {
	if p.cluster.err != nil {
		p.refuse("%v", p.cluster.err)
		return
	}
	managed := false
	for _, n := range p.nodes {
		name, member := n.Description.Hostname, p.cluster.memberOf(&n)
		managesBoth := n.Spec.Role == "manager" && member.GetRole() == api.RoleManager
		if n.ready() && managesBoth && n.HasPlugin(dockerapi.StackDriver) {
			managed = true
		}
		switch {
		case !n.ready(), !n.runsTasks() && n.Spec.Role != "manager": // a drained manager may become the leader, which needs the plugin
		case !n.HasPlugin(dockerapi.StackDriver):
			p.refuse("the node %s lacks the plugin %s: "+
				"run the command that `overlayctl docker setup` prints there, and allow 20 s for the node to report it",
				name, dockerapi.StackDriver)
		case member == nil:
			p.refuse("the node %s is not in this host's overlayd cluster: run the command that `overlayctl docker setup` prints there",
				name)
		case member.Status != api.NodeReady:
			p.refuse("overlayd on the node %s does not answer: start it there, or run `overlayctl doctor --cluster`", name)
		}
	}
	if !managed && len(p.out.Refusals) == 0 {
		p.refuse("no Swarm manager is a manager of overlayd: run `overlayctl node promote` for one")
	}
}

// checkReady refuses a service whose restart would hide a fault that it has already, or end its work.
func (p *planner) checkReady(s *service) {
	name := s.Spec.Name
	if s.job() {
		if !p.Rollback && s.count((*task).active) > 0 {
			p.refuse("the job %s is running, and would lose its servers: wait until it ends", name)
		}
		return
	}
	if err := s.unsettled(); err != nil && !p.Rollback && p.untouched(s) {
		p.refuse("the service %s is not ready, because %v: wait, repair it, or scale it to 0; see `docker service ps --no-trunc %[1]s`",
			name, err)
	}
}

// checkNetworkLabels refuses a backend of Traefik whose label names a network that it is not on.
func (p *planner) checkNetworkLabels(s *service) {
	if p.Rollback || !isBackend(&s.Spec) {
		return
	}
	name := s.Spec.Name
	for _, key := range networkLabels(&s.Spec) {
		if n := p.network(s.Spec.Labels[key]); n == nil || !s.Spec.on(n.ID) {
			p.refuse("the label %s=%s names no network of the service %s, so Traefik would choose one at random: "+
				"correct it with `docker service update --label-add`", key, s.Spec.Labels[key], name)
		}
	}
}

// findWarnings lists what the migration leaves to the operator.
func (p *planner) findWarnings() {
	p.warnOfVersion()
	if !p.Rollback && slices.ContainsFunc(p.affected, p.untouched) {
		p.warn("The addresses of all tasks and services change to the new subnets, so check each allow-list that admits the old ones. " +
			"With --in-place the networks keep their names and subnets, and no stack file changes.")
	}
	p.warnOfMeshAddresses()
	for _, m := range p.moves {
		p.warnOfOptions(&m)
		for _, c := range p.containers {
			p.warnOfContainer(c, &m)
		}
	}
	for _, s := range p.affected {
		if p.onSource(s) {
			p.warnOfService(s)
		}
	}
}

func (p *planner) warnOfOptions(m *move) {
	if lost := lostOptions(&m.from); len(lost) > 0 {
		p.warn("%s does not get the driver options %s.", m.to.Name, strings.Join(lost, ", "))
	}
}

// warnOfMeshAddresses covers the servers that trust the address from which a routing mesh connects.
func (p *planner) warnOfMeshAddresses() {
	if publishers := p.publishers(); len(publishers) > 0 {
		p.warn("Connections to the published ports of %s will come from the subnet of the other ingress network. "+
			"Check any list of trusted proxies; `overlayctl network ls` has overlayd's subnet.", namesOf(publishers))
	}
}

// warnOfService lists what the operator has to check for a service that has yet to move.
func (p *planner) warnOfService(s *service) {
	if s.job() {
		p.warnOfJob(s)
	}
	p.warnOfAnonymousVolumes(s)
	routedNetwork, _ := p.routedOver(&s.Spec)
	if routedNetwork == "" && isBackend(&s.Spec) && len(networkLabels(&s.Spec)) == 0 {
		p.warn("It is unknown on which network Traefik reaches %s. Give it the label %s first.", s.Spec.Name, dockerLabel)
	}
	for _, m := range p.moves {
		if s.Spec.on(m.from.ID) {
			p.warnOfReferences(s, &m)
		}
	}
}

// warnOfReferences lists the references of a service to its old network that the migration cannot rewrite.
func (p *planner) warnOfReferences(s *service, m *move) {
	// Traefik may read its provider's network from a file, if its arguments and environment do not set it.
	if isTraefik(&s.Spec) && len(providerSettings(&s.Spec)) == 0 {
		p.warn("If a configuration file of %s sets the provider's network to %s, change it to %s afterwards.",
			s.Spec.Name, m.from.Name, m.to.Name)
	}
	if what := p.mention(&s.Spec, &m.from); what != "" {
		p.warn("The settings or labels of %s contain %s. The new network is %s, with the subnet %s.",
			s.Spec.Name, what, m.to.Name, subnetOf(&m.to))
	}
}

// mention returns a reference to a network that the migration does not rewrite, or "". A network often has the name of a service,
// so its bare name counts only on a line that also says "network".
func (p *planner) mention(s *spec, n *dockerapi.Network) string {
	texts := p.settings(s)
	for _, key := range slices.Sorted(maps.Keys(s.Labels)) {
		if !isNetworkLabel(key) {
			texts = append(texts, key+"="+s.Labels[key])
		}
	}
	for _, key := range slices.Sorted(maps.Keys(s.TaskTemplate.ContainerSpec.Labels)) {
		texts = append(texts, key+"="+s.TaskTemplate.ContainerSpec.Labels[key])
	}
	subnet := subnetOf(n)
	for line := range strings.Lines(strings.Join(texts, "\n")) {
		if subnet != "" && strings.Contains(line, subnet) {
			return subnet
		}
		if !strings.Contains(line, n.Name) {
			continue
		}
		line = providerSetting.ReplaceAllString(line, "")
		for _, match := range hostAndPort.FindAllStringSubmatch(line, -1) {
			host, qualified := strings.CutSuffix(match[1], "."+n.Name)
			namesService := qualified && p.isServiceName(strings.TrimPrefix(host, "tasks."), n.ID)
			namesNetwork := match[1] == n.Name && strings.Contains(strings.ToLower(line), "network")
			if namesService || namesNetwork {
				return match[1]
			}
		}
	}
	return ""
}

func (p *planner) isServiceName(name, network string) bool {
	return slices.ContainsFunc(p.affected, func(s *service) bool {
		return slices.ContainsFunc(s.Spec.networks(), func(at dockerapi.Attachment) bool {
			return at.Target == network && (s.Spec.Name == name || slices.Contains(at.Aliases, name))
		})
	})
}
