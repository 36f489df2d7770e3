package migrate

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// Options say what is to move.
type Options struct {
	Networks  []string                // empty = all that are in use or have a twin
	Subnets   map[string]netip.Prefix // for new networks, by either name of the pair
	InPlace   bool                    // networks keep their names and subnets, and services stop meanwhile; otherwise they get twins
	Rollback  bool
	RerunJobs bool // jobs move too, which runs them again
	NoCheck   bool
	Accept    []string // names or kinds of the invariants that may change
}

// Plan is what remains to be done. Its JSON is the output of overlayctl.
type Plan struct {
	Rollback bool          `json:"rollback"`
	Networks []Network     `json:"networks"`
	Services []Service     `json:"services"` // those that restart
	Steps    []Step        `json:"steps"`
	Refusals []string      `json:"refusals"` // each with its fix; any of them stops the migration
	Warnings []string      `json:"warnings"`
	Stacks   []StackChange `json:"stacks"`

	Invariants []Invariant `json:"invariants"`

	InPlace bool    `json:"inPlace,omitempty"`
	Groups  []Group `json:"groups,omitempty"`
}

// Network is a pair of networks in a Plan.
type Network struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Subnet string `json:"subnet"` // of To
}

// Service is a service whose tasks a Plan replaces.
type Service struct {
	Name     string `json:"name"`
	Mode     string `json:"mode"` // "replicated", "global" or "job"
	Replicas int    `json:"replicas"`
	Order    string `json:"order"`
	Restarts int    `json:"restarts"`
	// Interrupted is set if no task runs during a restart.
	Interrupted bool `json:"interrupted"`
}

// Action is the kind of a Step.
type Action string

// The actions, in the order in which they run.
const (
	Create     Action = "create"     // a destination network
	Attach     Action = "attach"     // a service to the destinations
	Connect    Action = "connect"    // a container to a destination
	Check      Action = "check"      // that the tasks answer on a destination
	Suspend    Action = "suspend"    // the label of a backend, while Traefik switches
	Switch     Action = "switch"     // a service from the sources to the destinations, in one update
	Relabel    Action = "relabel"    // a backend of Traefik
	Detach     Action = "detach"     // a service from the sources
	Unlabel    Action = "unlabel"    // a backend that had no label before
	Release    Action = "release"    // a service from the constraints that 0.5.0 has added
	Rerun      Action = "rerun"      // a job on the destinations
	Disconnect Action = "disconnect" // a container from a source
	Remove     Action = "remove"     // a twin, after a rollback
)

// The actions of a move in place, beside Rerun.
const (
	Stop     Action = "stop"     // a service
	Recreate Action = "recreate" // a network, with the other driver
	Start    Action = "start"    // a service
	Forget   Action = "forget"   // that a network has moved, after a rollback of one that is gone or is Docker's again
)

// Step is one change.
type Step struct {
	Action Action `json:"action"`
	Name   string `json:"name"` // of a network, a service or a container
	// Group numbers the steps that may run at the same time.
	Group int `json:"group"`

	move      *move // nil for the steps of a service, which cover all moves
	service   *service
	edit      edit
	waits     bool             // the spec has the change already, and the tasks do not
	moved     func(*task) bool // reports whether a task has the change; nil = the step does not wait for tasks
	pause     []string         // IDs of the nodes that must not get the new tasks; see hold.go
	container *container
}

// planner holds a snapshot, and what plan derives from it.
type planner struct {
	*snapshot
	Options
	out Plan

	moves       []move
	names       map[string]string // of networks, by ID
	sources     map[string]string // IDs of sources by those of their destinations
	configTexts map[string]string // by ID
	affected    []*service        // on either network of a move
	proxies     []*spec           // of Traefik
	calls       map[*service]*calls
	switchers   []*service // see switch.go
}

// plan returns the steps that remain. Peers that shared a network always share one. So no service leaves a source until each of its
// peers is on the destination too.
func plan(s *snapshot, o Options) *Plan {
	p := newPlanner(s, o)
	depths := p.depths()
	p.switchers = p.chooseSwitchers()
	p.planCreate()
	p.planAttach(depths)
	p.planConnect()
	p.planCheck()
	p.planSwitch()
	p.planLabels(Relabel, p.relabel)
	p.planDetach(depths)
	p.planLabels(Unlabel, p.unpin)
	p.planRelease()
	p.planJobs()
	p.planCleanup()
	p.summarize()
	p.findRefusals()
	p.findInvariants()
	p.findWarnings()
	p.warnOfPolicies()
	p.out.Stacks = p.stackChanges()
	if s.ledger.moving != nil {
		p.out.Refusals = []string{"a move in place is unfinished: add --in-place to finish it, or --rollback to undo it"}
	}
	return &p.out
}

func newPlanner(s *snapshot, o Options) *planner {
	p := emptyPlanner(s, o)
	if o.InPlace {
		p.chooseInPlace()
	} else {
		p.chooseMoves()
	}
	p.index()
	return p
}

// emptyPlanner has no moves yet.
func emptyPlanner(s *snapshot, o Options) *planner {
	p := &planner{snapshot: s, Options: o}
	p.out = Plan{
		Rollback: o.Rollback,
		Networks: []Network{},
		Services: []Service{},
		Steps:    []Step{},
		Refusals: []string{},
		Warnings: []string{},
		Stacks:   []StackChange{},
		InPlace:  o.InPlace,
	}
	p.out.Invariants = []Invariant{}
	return p
}

// index derives the planner's other fields from the snapshot and the moves.
func (p *planner) index() {
	p.names, p.sources, p.configTexts = map[string]string{}, map[string]string{}, map[string]string{}
	for _, n := range p.networks {
		p.names[n.ID] = n.Name
	}
	for _, m := range p.moves {
		p.sources[m.to.ID] = m.from.ID
	}
	for _, c := range p.configs {
		p.configTexts[c.ID] = string(c.Spec.Data)
	}
	for _, x := range p.services {
		if p.anyMove(func(m *move) bool { return x.uses(m.from.ID) || x.uses(m.to.ID) }) {
			p.affected = append(p.affected, x)
		}
		if isTraefik(&x.Spec) {
			p.proxies = append(p.proxies, &x.Spec)
		}
	}
	p.calls = p.findCalls()
}

func (p *planner) refuse(format string, args ...any) {
	p.out.Refusals = append(p.out.Refusals, fmt.Sprintf(format, args...))
}

func (p *planner) warn(format string, args ...any) {
	p.out.Warnings = append(p.out.Warnings, fmt.Sprintf(format, args...))
}

// source maps the ID of a destination to that of its source. Other IDs stay.
func (p *planner) source(id string) string { return cmp.Or(p.sources[id], id) }

func (p *planner) anyMove(f func(*move) bool) bool {
	return slices.ContainsFunc(p.moves, func(m move) bool { return f(&m) })
}

// add appends steps of one action, sorted by their groups, which it then numbers on from the steps before. A step that pauses nodes
// runs alone, because it would keep the tasks of any other from them too.
func (p *planner) add(action Action, steps []Step) {
	for i, s := range steps {
		if s.moved != nil {
			steps[i].pause, steps[i].edit = p.rivals(&s.service.Spec, s.service.heldOn()), both(release, s.edit)
		}
	}
	slices.SortStableFunc(steps, func(a, b Step) int { return cmp.Or(cmp.Compare(a.Group, b.Group), len(a.pause)-len(b.pause)) })
	for i, s := range steps {
		s.Action, s.Group = action, 0
		if n := len(p.out.Steps); n > 0 {
			s.Group = p.out.Steps[n-1].Group
		}
		if i == 0 || steps[i].Group != steps[i-1].Group || len(s.pause) > 0 {
			s.Group++
		}
		p.out.Steps = append(p.out.Steps, s)
	}
}

func (p *planner) has(action Action) bool {
	return slices.ContainsFunc(p.out.Steps, func(s Step) bool { return s.Action == action })
}

func (p *planner) planCreate() {
	var steps []Step
	for _, m := range p.moves {
		if m.to.ID == "" || !p.Rollback && p.inUse(&m.from) && !adopted(p.cluster.networks, m.to.Name) {
			steps = append(steps, Step{Name: m.to.Name, move: &m})
		}
	}
	p.add(Create, steps)
}

// untouched reports whether a service has yet to get a destination.
func (p *planner) untouched(s *service) bool {
	return p.anyMove(func(m *move) bool { return s.Spec.on(m.from.ID) && !s.Spec.on(m.to.ID) })
}

func (p *planner) planAttach(depths map[*service]int) {
	var steps []Step
	for _, s := range p.affected {
		if p.switches(s) {
			continue
		}
		moves := slices.DeleteFunc(slices.Clone(p.moves), func(m move) bool { return !s.uses(m.from.ID) })
		moved := func(t *task) bool { return !slices.ContainsFunc(moves, func(m move) bool { return !t.on(m.to.ID) }) }
		lagging := s.count(func(t *task) bool { return t.active() && !moved(t) }) > 0
		// A rollback does not wait for a service that fails on the twin. Detaching it is the cure.
		unproven := !p.Rollback && s.unsettled() != nil && slices.ContainsFunc(moves, func(m move) bool { return s.Spec.on(m.from.ID) })
		if s.job() || !p.untouched(s) && !lagging && !unproven {
			continue
		}
		// A client may exit if its server is away at its start, so the two do not restart together.
		step := Step{Name: s.Spec.Name, Group: depths[s], service: s, edit: p.attach, waits: !p.untouched(s), moved: moved}
		if p.Rollback {
			step.Group = -depths[s] // a client on both networks uses the original, so its servers get there first
		}
		steps = append(steps, step)
	}
	if !p.Rollback {
		p.chooseCanary(steps)
	}
	p.add(Attach, steps)
}

// chooseCanary lets one service go alone until a task has run on a twin. It prefers one that survives a failed update.
func (p *planner) chooseCanary(steps []Step) {
	proven := slices.ContainsFunc(p.affected, func(s *service) bool {
		return s.unsettled() == nil && p.anyMove(func(m *move) bool { return s.hasTaskOn(m.to.ID) && !s.hasTaskOff(m.to.ID) })
	})
	if proven || len(steps) == 0 {
		return
	}
	best, lowest := 0, 0
	for i, step := range steps {
		risk, s := 0, step.service
		// Each drawback outweighs all that follow it.
		drawbacks := []bool{
			!step.waits,
			s.replicas() == 0,
			s.interrupted(),
			len(s.Spec.EndpointSpec.Ports) > 0,
			s.Spec.update().Order == stopFirst,
		}
		for _, bad := range drawbacks {
			risk *= 2
			if bad {
				risk++
			}
		}
		if i == 0 || risk < lowest {
			best, lowest = i, risk
		}
	}
	steps[best].Group = -1
}

func (p *planner) planConnect() {
	var steps []Step
	for _, c := range p.containers {
		for i, m := range p.moves {
			if c.on(m.from.Name) && !c.on(m.to.Name) {
				steps = append(steps, Step{Name: c.name, Group: i, container: c, move: &m})
			}
		}
	}
	p.add(Connect, steps)
}

func (p *planner) planCheck() {
	var steps []Step
	for _, m := range p.moves {
		if !p.NoCheck && slices.ContainsFunc(p.affected, func(s *service) bool { return s.Spec.on(m.from.ID) && !s.job() }) {
			steps = append(steps, Step{Name: m.to.Name, move: &m})
		}
	}
	p.add(Check, steps)
}

// planLabels adds the updates that restart nothing.
func (p *planner) planLabels(action Action, e edit) {
	var steps []Step
	for _, s := range p.affected {
		if s.job() || p.switches(s) {
			continue
		}
		if hasLabelBelow(&s.Spec, "traefik.") && e.changes(&s.Spec) {
			steps = append(steps, Step{Name: s.Spec.Name, service: s, edit: e})
		}
	}
	p.add(action, steps)
}

func (p *planner) planDetach(depths map[*service]int) {
	var steps []Step
	for _, s := range p.affected {
		if !s.job() && !p.switches(s) && p.anyMove(func(m *move) bool { return s.uses(m.from.ID) }) {
			steps = append(steps, Step{
				Name:    s.Spec.Name,
				Group:   depths[s],
				service: s,
				edit:    p.detach,
				waits:   !p.onSource(s),
				moved:   p.hasLeft,
			})
		}
	}
	p.add(Detach, steps)
}

// hasLeft reports whether a task is on no source.
func (p *planner) hasLeft(t *task) bool {
	return !p.anyMove(func(m *move) bool { return t.on(m.from.ID) })
}

func (p *planner) onSource(s *service) bool {
	return p.anyMove(func(m *move) bool { return s.Spec.on(m.from.ID) })
}

// planCleanup keeps the originals, so that a rollback finds them with all their settings.
func (p *planner) planCleanup() {
	var disconnect, remove []Step
	for i, m := range p.moves {
		kept := !p.RerunJobs && slices.ContainsFunc(p.affected, func(s *service) bool { return s.job() && s.uses(m.from.ID) })
		for _, c := range p.containers {
			if !c.on(m.from.Name) {
				continue
			}
			if !c.local || c.needs(&m.from) {
				kept = true
				continue
			}
			disconnect = append(disconnect, Step{Name: c.name, Group: i, container: c, move: &m})
		}
		if p.Rollback && !kept {
			remove = append(remove, Step{Name: m.from.Name, move: &m})
		}
	}
	p.add(Disconnect, disconnect)
	p.add(Remove, remove)
}

func (p *planner) summarize() {
	for _, m := range p.moves {
		if !strings.HasPrefix(m.from.ID, removedID) {
			p.out.Networks = append(p.out.Networks, Network{m.from.Name, m.to.Name, subnetOf(&m.to)})
		}
	}
	restarts := map[*service]int{}
	for _, step := range p.out.Steps {
		if step.moved != nil || step.Action == Rerun {
			restarts[step.service]++
		}
	}
	for _, s := range p.affected {
		x := Service{s.Spec.Name, s.mode(s.job()), s.replicas(), s.Spec.update().Order, restarts[s], s.interrupted() && !s.job()}
		if x.Restarts > 0 {
			p.out.Services = append(p.out.Services, x)
		}
	}
}

func subnetOf(n *dockerapi.Network) string {
	if subnets := n.Subnets(); len(subnets) > 0 {
		return subnets[0].String()
	}
	return ""
}
