package forward

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/fix"
	"github.com/overlayd/overlayd/internal/lazyregexp"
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

// snapshot is one filter table, and what else decides about it.
type snapshot struct {
	listing
	six     bool
	devices []device
	// configured is a reason outside the table to take a policy of DROP for the operator's; "" = there is none.
	configured string
	parked     bool // the chain was open until the last container went
}

// plan is the change to one filter table.
type plan struct {
	commands []string // for iptables-restore --noflush; nil = none
	// lapsing is why the Keeper would not add the rules for containers again that it keeps now; "" = it would.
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

// operators returns why a policy of DROP may be the operator's although Docker runs, or "".
func (s snapshot) operators() string {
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
	if t.containers() && s.has("DOCKER") && !fix.UfwActive(slices.Collect(maps.Keys(s.chains))) && !slices.ContainsFunc(s.allowlist(), rule.forContainers) {
		// A rule that the operator adds for another purpose must not cut off the containers that run.
		if why := s.operators(); why == "" || s.open() {
			lapsing = why
			add("ACCEPT", t.containerRules(names(s.devices, func(d device) bool {
				return d.leadsOut() && !slices.Contains(bridges, d.name) && plainDevice.MatchString(d.name)
			}))...)
		}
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

// makePlan returns the transaction that gives a table the owner's chain for some traffic. It replaces the rules of be8732c too.
func makePlan(s snapshot, t Traffic, owner Owner) (p plan) {
	jump := fmt.Sprintf("-m comment --comment %s -j %s", owner, chain)
	var others, old, jumps []rule
	at, foreign := 0, false // at is the number of other rules ahead of the jump
	for _, r := range s.chains["FORWARD"] {
		switch {
		case s.old(r, owner):
			old = append(old, r)
		case r.target == chain && r.comment == string(owner):
			jumps, at = append(jumps, r), len(others)
		default:
			others, foreign = append(others, r), foreign || r.target == chain
		}
	}
	// The jump comes last, but ahead of a rule that drops everything, with which some distributions end the chain.
	end := slices.IndexFunc(others, func(r rule) bool { return r.target == "DOCKER-USER" }) + 1
	for end < len(others) && !s.ends(others[end], 0) {
		end++
	}
	var specs []string
	if !foreign {
		specs, p.lapsing = s.wanted(t, end < len(others))
	}
	// Calico moves an accepting rule to the end again and again. The order of such rules and the jump makes no difference.
	placed := len(specs) > 0 && len(jumps) == 1 && at <= end && !slices.ContainsFunc(others[at:end], func(r rule) bool { return r.target != "ACCEPT" })
	if len(specs) > 0 && !slices.EqualFunc(s.chains[chain], specs, func(r rule, spec string) bool { return r.spec == spec }) {
		p.commands = append(p.commands, ":"+chain+" - [0:0]") // creates or flushes it
		for _, spec := range specs {
			p.commands = append(p.commands, "-A "+chain+" "+spec)
		}
	}
	if !placed {
		old = append(old, jumps...)
	}
	for _, r := range old {
		p.commands = append(p.commands, "-D FORWARD "+r.spec)
	}
	switch {
	case placed || foreign:
	case len(specs) == 0 && s.has(chain):
		p.commands = append(p.commands, "-F "+chain, "-X "+chain)
	case len(specs) == 0:
	case end == len(others):
		p.commands = append(p.commands, "-A FORWARD "+jump)
	default:
		p.commands = append(p.commands, fmt.Sprintf("-I FORWARD %d %s", end+1, jump))
	}
	return p
}
