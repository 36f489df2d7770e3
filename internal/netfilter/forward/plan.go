package forward

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

const chain = "OVERLAYD-FORWARD"

// Owner is the comment of the jump to the chain. A Keeper leaves the chain of another owner alone.
type Owner string

// The owners. The agent of release be8732c deletes the jump of Agent when it is uninstalled, because its own rules have that comment.
const (
	Daemon Owner = "overlayd"
	Agent  Owner = "overlayd-pods"
)

// oldMesh matches the rules that release be8732c wrote in pairs for the routing mesh.
var oldMesh = lazyregexp.MustCompile(`^-[io] ` + gatewayPrefix + `\d+ -m conntrack --ctstate DNAT -j ACCEPT$`)

// snapshot is one filter table, with the facts about the host that its plan depends on.
type snapshot struct {
	listing
	six     bool
	devices []device
	// configured is evidence from outside the table that the operator set the policy of DROP; "" = none.
	configured string
	parked     bool // the chain accepted the traffic of containers until the last container was removed
}

// plan is the change to one filter table.
type plan struct {
	commands []string // for iptables-restore --noflush; nil = none
	// lapsing is set if the rules for containers stay only because they exist already. It says why the policy of DROP seems to be
	// the operator's. The Keeper will not restore those rules after a reboot or a firewall reload.
	lapsing string
}

// old reports whether release be8732c wrote a rule for an owner.
func (s snapshot) old(r rule, owner Owner) bool {
	if owner == Agent {
		return r.comment == string(Agent) && r.target == "ACCEPT"
	}
	has := func(direction string) bool {
		return slices.ContainsFunc(s.chains["FORWARD"], func(o rule) bool { return o.spec == direction+r.spec[2:] })
	}
	return oldMesh.MatchString(r.spec) && has("-i") && has("-o")
}

// operatorEvidence returns a sign that the operator, and not Docker, set the policy of DROP. It returns "" if there is none.
func (s snapshot) operatorEvidence() string {
	if s.policies["INPUT"] == "DROP" {
		return "the policy of INPUT is DROP too"
	}
	if rules := s.allowlist(); len(rules) > 0 {
		return "the firewall accepts chosen traffic, with the rule " + rules[0].spec
	}
	return s.configured
}

// open reports whether the chain accepts the traffic of containers, or would if there were any.
func (s snapshot) open() bool {
	return s.parked || slices.ContainsFunc(s.chains["FORWARD"], func(r rule) bool { return r.target == chain }) &&
		slices.ContainsFunc(s.chains[chain], func(r rule) bool { return !oldMesh.MatchString(r.spec) })
}

// admitsContainers reports whether the chain may accept the traffic of containers despite a policy of DROP. It may if Docker set
// that policy. lapsing is as in plan.
func (s snapshot) admitsContainers() (admits bool, lapsing string) {
	if !s.has("DOCKER") || fix.UfwActive(slices.Collect(maps.Keys(s.chains))) {
		return false, ""
	}
	if slices.ContainsFunc(s.allowlist(), rule.forContainers) { // the operator has chosen what containers may do
		return false, ""
	}
	evidence := s.operatorEvidence()
	if evidence == "" {
		return true, ""
	}
	// A rule that the operator adds for another purpose must not cut off the containers that run.
	if s.open() {
		return true, evidence
	}
	return false, ""
}

// wanted returns the rules of the chain. closed says that a rule of FORWARD drops all that reaches it.
func (s snapshot) wanted(t Traffic, closed bool) (specs []string, lapsing string) {
	add := func(target string, rules ...fix.Rule) {
		for _, r := range fix.Each(fix.Family(rules, s.six)) {
			specs = append(specs, strings.Join(append(r.Iptables(), "-j", target), " "))
		}
	}
	t = t.family(s.six)
	for _, device := range t.Mesh { // as Docker's own mesh, it passes whatever the policy is
		add("ACCEPT", publishedRules(device)...)
	}
	if closed || s.policies["FORWARD"] != "DROP" {
		return specs, ""
	}
	bridges := slices.Concat(s.dockerBridges(), names(s.devices, func(d device) bool { return dockerBridge.MatchString(d.name) }))
	var admitted bool
	if t.containers() {
		admitted, lapsing = s.admitsContainers()
	}
	if admitted {
		outward := names(s.devices, func(d device) bool {
			return d.leadsOut() && !slices.Contains(bridges, d.name) && plainDevice.MatchString(d.name)
		})
		add("ACCEPT", t.containerRules(outward)...)
	}
	// Pods reach every device, and whoever has a route reaches them. Only Docker's bridges stay closed.
	if len(t.Pods) > 0 {
		add("ACCEPT", fix.Rule{Dst: t.Pods}, fix.Rule{Src: t.Pods, State: fix.RepliesOrDNAT})
		slices.Sort(bridges)
		for _, bridge := range slices.Compact(bridges) {
			if plainDevice.MatchString(bridge) {
				add("RETURN", fix.Rule{Out: bridge})
			}
		}
		add("ACCEPT", fix.Rule{Src: t.Pods})
	}
	return specs, lapsing
}

// forwardRules are the rules of FORWARD, grouped by who wrote them.
type forwardRules struct {
	old     []rule // written for the owner by release be8732c
	jumps   []rule // the owner's jumps to the chain
	others  []rule
	foreign bool // one of the others jumps to the chain, which therefore has another owner

	jumpAt int // the number of other rules ahead of the owner's last jump
	end    int // the number of other rules that belong ahead of the jump
}

func (s snapshot) forwardRules(owner Owner) (f forwardRules) {
	for _, r := range s.chains["FORWARD"] {
		switch {
		case s.old(r, owner):
			f.old = append(f.old, r)
		case r.target == chain && r.comment == string(owner):
			f.jumps = append(f.jumps, r)
			f.jumpAt = len(f.others)
		default:
			f.others = append(f.others, r)
			f.foreign = f.foreign || r.target == chain
		}
	}
	// The jump comes last, but ahead of a rule that drops everything, with which some distributions end the chain.
	f.end = slices.IndexFunc(f.others, func(r rule) bool { return r.target == "DOCKER-USER" }) + 1
	for f.end < len(f.others) && !s.ends(f.others[f.end], 0) {
		f.end++
	}
	return f
}

// jumpInPlace reports whether the owner has exactly one jump, which need not move.
func (f forwardRules) jumpInPlace() bool {
	if len(f.jumps) != 1 || f.jumpAt > f.end {
		return false
	}
	// Calico moves an accepting rule to the end again and again. The order of such rules and the jump makes no difference.
	return !slices.ContainsFunc(f.others[f.jumpAt:f.end], func(r rule) bool { return r.target != "ACCEPT" })
}

// makePlan returns the transaction that gives a table the owner's chain for some traffic. It replaces the rules of be8732c too.
func makePlan(s snapshot, t Traffic, owner Owner) (p plan) {
	jump := fmt.Sprintf("-m comment --comment %s -j %s", owner, chain)
	f := s.forwardRules(owner)
	closed := f.end < len(f.others)
	var specs []string
	if !f.foreign {
		specs, p.lapsing = s.wanted(t, closed)
	}
	if len(specs) > 0 && !slices.EqualFunc(s.chains[chain], specs, func(r rule, spec string) bool { return r.spec == spec }) {
		p.commands = append(p.commands, ":"+chain+" - [0:0]") // creates or flushes it
		for _, spec := range specs {
			p.commands = append(p.commands, "-A "+chain+" "+spec)
		}
	}
	keepJump := len(specs) > 0 && f.jumpInPlace()
	obsolete := f.old
	if !keepJump {
		obsolete = append(obsolete, f.jumps...)
	}
	for _, r := range obsolete {
		p.commands = append(p.commands, "-D FORWARD "+r.spec)
	}
	if keepJump || f.foreign {
		return p
	}
	switch {
	case len(specs) == 0:
		if s.has(chain) {
			p.commands = append(p.commands, "-F "+chain, "-X "+chain)
		}
	case closed:
		p.commands = append(p.commands, fmt.Sprintf("-I FORWARD %d %s", f.end+1, jump))
	default:
		p.commands = append(p.commands, "-A FORWARD "+jump)
	}
	return p
}
