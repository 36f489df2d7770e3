package migrate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
)

// Group is a set of networks that move in place together, because services or containers tie them together.
type Group struct {
	Networks   []string `json:"networks"`
	Services   []string `json:"services"`
	Containers []string `json:"containers"`
	// MinOutage and MaxOutage are estimates in seconds. They differ by the time that the tasks may take to stop.
	MinOutage int `json:"minOutage"`
	MaxOutage int `json:"maxOutage"`
	// Unfinished is set if an earlier run has begun to move the group. A plan with such a group has no others.
	Unfinished bool `json:"unfinished"`
}

// Resumes reports whether the plan only finishes or undoes the group of an earlier run. Further groups need a new plan.
func (p *Plan) Resumes() bool { return len(p.Groups) > 0 && p.Groups[0].Unfinished }

// driver returns the one to which the networks move.
func (o *Options) driver() string {
	if o.Rollback {
		return overlayDriver
	}
	return dockerapi.StackDriver
}

// rollsBackInPlace reports whether --rollback alone can only mean the moves in place.
func (s *snapshot) rollsBackInPlace() bool {
	hasTwins := slices.ContainsFunc(s.networks, func(n dockerapi.Network) bool { return marks.OriginalName(&n) != "" })
	return s.ledger.moving != nil || len(s.ledger.moved) > 0 && !hasTwins
}

// planInPlace returns the groups that remain. An unfinished one comes alone, because its services are down, and nothing may delay it.
func planInPlace(s *snapshot, o Options) *Plan {
	if r := s.ledger.moving; r != nil {
		p := emptyPlanner(s, o)
		p.addGroup(r)
		p.out.Groups[0].Unfinished = true
		p.warnOfGuests(r)
		return &p.out
	}
	p := newPlanner(s, o)
	for _, names := range p.groups() {
		p.addGroup(p.recordOf(names))
	}
	p.planForget()
	if len(p.moves) == 0 {
		return &p.out
	}
	p.checkInPlace()
	p.findInvariants()
	p.warnInPlace()
	return &p.out
}

// chooseInPlace pairs each selected network with its successor, which has no ID yet.
func (p *planner) chooseInPlace() {
	for _, name := range p.Networks {
		n := p.network(name)
		_, moved := p.ledger.moved[name]
		hasEitherDriver := n != nil && !n.Ingress && (n.Driver == overlayDriver || n.Driver == dockerapi.StackDriver)
		if !hasEitherDriver && (!moved || !p.Rollback) {
			p.refuse("%s is not an overlay network that can move: see `docker network ls --filter scope=swarm`; "+
				"the ingress network stays", name)
		}
	}
	source := overlayDriver
	if p.Rollback {
		source = dockerapi.StackDriver
	}
	for _, n := range p.networks {
		_, moved := p.ledger.moved[n.Name]
		selected := slices.Contains(p.Networks, n.Name)
		if len(p.Networks) == 0 {
			selected = p.Rollback && moved || !p.Rollback && p.inUse(&n)
		}
		if selected && n.Driver == source && !n.Ingress {
			p.moves = append(p.moves, move{n, p.ledger.successor(&n, p.driver())})
		}
	}
	slices.SortFunc(p.moves, func(a, b move) int { return cmp.Compare(a.from.Name, b.from.Name) })
}

// successor returns the network that replaces n, with a driver that may be its own.
func (l ledger) successor(n *dockerapi.Network, driver string) dockerapi.Network {
	out := dockerapi.Network{
		Name: n.Name, Driver: driver, Scope: dockerapi.ScopeSwarm, Internal: n.Internal, Attachable: n.Attachable,
		IPAM: n.IPAM, Labels: n.Labels, Options: portableOptions(n),
	}
	if driver == n.Driver {
		for _, key := range lostOptions(n) {
			out.Options[key] = n.Options[key]
		}
	} else if driver == overlayDriver {
		maps.Copy(out.Options, l.moved[n.Name])
	}
	return out
}

// groups returns the smallest sets of the moving networks between which no service and no container is split.
func (p *planner) groups() (out [][]string) {
	for _, m := range p.moves {
		out = append(out, []string{m.from.Name})
	}
	tie := func(names []string) {
		var joined []string
		out = slices.DeleteFunc(out, func(group []string) bool {
			touched := slices.ContainsFunc(group, func(name string) bool { return slices.Contains(names, name) })
			if touched {
				joined = append(joined, group...)
			}
			return touched
		})
		if joined != nil {
			slices.Sort(joined)
			out = append(out, joined)
		}
	}
	for _, s := range p.affected {
		var names []string
		for _, at := range s.Spec.networks() {
			names = append(names, p.names[at.Target])
		}
		tie(names)
	}
	for _, c := range p.containers {
		tie(slices.Collect(maps.Keys(c.networks)))
	}
	slices.SortFunc(out, slices.Compare)
	return out
}

// recordOf returns what a move of some networks has to save.
func (p *planner) recordOf(networks []string) *record {
	r := &record{Format: recordFormat, Guests: p.guestsOf(networks)}
	names := map[string]string{}
	for _, name := range networks {
		n := p.network(name)
		r.Networks, names[n.ID] = append(r.Networks, *n), name
	}
	isMember := func(s *service) bool {
		return slices.ContainsFunc(r.Networks, func(n dockerapi.Network) bool { return s.Spec.on(n.ID) })
	}
	depths := p.depths()
	for _, s := range p.affected {
		if !isMember(s) {
			continue
		}
		x := memberOf(s, names)
		if s.Spec.hasRestartLimit() || len(x.Homes) > 0 { // any other may exit until its servers run, as after `docker stack deploy`
			for _, server := range p.serversOf(s) {
				if isMember(server) && !server.job() && depths[server] > depths[s] { // which leaves out a cycle
					x.After = append(x.After, server.ID)
				}
			}
		}
		r.Members = append(r.Members, x)
	}
	return r
}

func memberOf(s *service, names map[string]string) member {
	return member{
		ID: s.ID, Name: s.Spec.Name, Spec: save(&s.Spec, names), Job: s.job(), Serving: s.count((*task).serving), Homes: s.homesBySlot(),
	}
}

// homesBySlot returns the node of each task that has to return there. That includes the tasks with reservations, because another
// distribution may leave one of them without room.
func (s *service) homesBySlot() (nodes []string) {
	isTied := len(localMounts(&s.Spec)) > 0 || s.Spec.holdsHostPort() || s.Spec.reserves()
	if !isTied || s.job() || s.Spec.Mode.Replicated == nil {
		return nil
	}
	for _, t := range s.placedBySlot() {
		nodes = append(nodes, t.NodeID)
	}
	return nodes
}

func (p *planner) addGroup(r *record) {
	g := Group{Networks: r.names(), Services: []string{}, Containers: []string{}}
	g.MinOutage, g.MaxOutage = p.estimateOutage(r)
	var stops, starts, jobs, networks []Step
	for _, x := range r.Members {
		g.Services, stops = append(g.Services, x.Name), append(stops, Step{Name: x.Name})
		if x.Job {
			jobs = append(jobs, Step{Name: x.Name})
		} else {
			starts = append(starts, Step{Name: x.Name})
		}
		if s := p.service(x.ID); s != nil {
			replicas := cmp.Or(x.Spec.Replicas, x.Serving)
			p.out.Services = append(p.out.Services, Service{x.Name, s.mode(x.Job), replicas, stopFirst, 1, !x.Job && replicas > 0})
		}
	}
	for _, x := range r.Guests {
		g.Containers = append(g.Containers, x.Name)
	}
	for _, n := range r.Networks {
		p.out.Networks, networks = append(p.out.Networks, Network{n.Name, n.Name, subnetOf(&n)}), append(networks, Step{Name: n.Name})
	}
	p.add(Stop, stops)
	p.add(Recreate, networks)
	p.add(Start, starts)
	p.add(Rerun, jobs)
	p.out.Groups = append(p.out.Groups, g)
}

// planForget covers the moved networks that somebody has removed, or has created again with Docker's driver.
func (p *planner) planForget() {
	var steps []Step
	for _, name := range slices.Sorted(maps.Keys(p.ledger.moved)) {
		selected := len(p.Networks) == 0 || slices.Contains(p.Networks, name)
		if n := p.network(name); p.Rollback && selected && (n == nil || n.Driver == overlayDriver) {
			steps = append(steps, Step{Name: name})
		}
	}
	p.add(Forget, steps)
}

// checkInPlace looks for what would keep a service from stopping, or from coming back.
func (p *planner) checkInPlace() {
	if !p.Rollback {
		p.checkNodes()
	}
	for _, m := range p.moves {
		n := &m.from
		p.checkNetwork(n)
		p.checkGuests(n)
		twin := p.network(twinName(n.Name))
		if twin != nil && marks.OriginalName(twin) == n.Name || marks.OriginalName(n) != "" {
			p.refuse("the network %s is part of a migration by twins: finish that, or roll it back, without --in-place", n.Name)
		}
		if len(n.Subnets()) != 1 {
			p.refuse("the network %s has %d subnets, and overlayd takes one: name only the other networks", n.Name, len(n.Subnets()))
		}
	}
	for _, s := range p.affected {
		if len(s.Spec.Networks) > 0 {
			p.refuse("the service %s has its networks in a field that the Swarm cannot update: deploy it again with a current client",
				s.Spec.Name)
		}
		p.checkReady(s)
		if s.job() {
			continue
		}
		var homes []string
		if len(s.homesBySlot()) > 0 && !p.abandons(&p.Options, s, s.nodes()) {
			homes = s.nodes()
		}
		p.checkPlacement(s, homes, false)
	}
}

// compareHomes is compareData for a move in place, which returns each task to its own node.
func (p *planner) compareHomes() {
	for _, s := range p.affected {
		if len(s.homesBySlot()) == 0 {
			continue
		}
		name, hosts, mounts := s.Spec.Name, p.hostnames(s.nodes()), localMounts(&s.Spec)
		if p.abandons(&p.Options, s, s.nodes()) {
			p.warn("You have accepted data:%s, so its tasks start on any node. They run on %s now.", name, hosts)
			continue
		}
		if s.Spec.holdsHostPort() {
			p.keeps(portsKind, name, fmt.Sprintf("%s has its host ports on %s", name, hosts))
		}
		holds := fmt.Sprintf("%s has %s on %s", name, strings.Join(mounts, " and "), hosts)
		if s.losesSlots() {
			p.changes(dataKind, name, holds, "its slots have gaps, and the Swarm would number its tasks from 1",
				"scale it up to its highest slot")
		} else if len(mounts) > 0 {
			p.keeps(dataKind, name, holds)
		}
	}
}

// losesSlots reports whether a task would get the volume of another slot, because a service starts again with the lowest ones.
func (s *service) losesSlots() bool {
	tasks := s.placedBySlot()
	return s.Spec.hasDataBySlot() && len(tasks) > 0 && tasks[len(tasks)-1].Slot > len(tasks)
}

// warnInPlace lists what a move in place leaves to the operator.
func (p *planner) warnInPlace() {
	p.warnOfVersion()
	p.warnOfOverlaps()
	p.warnOfMeshAddresses()
	p.warnOfPolicies()
	for _, m := range p.moves {
		p.warnOfOptions(&m)
	}
	for _, s := range p.affected {
		p.warnOfAnonymousVolumes(s)
	}
}
