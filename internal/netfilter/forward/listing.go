package forward

import (
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// listing is a filter table, as `iptables -S` prints it.
type listing struct {
	policies map[string]string // of the built-in chains
	chains   map[string][]rule // all chains
}

type rule struct {
	spec        string   // its arguments, without -A and the chain
	words       []string // those of spec, without the comment
	comment     string
	target      string
	conditional bool
}

var word = lazyregexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)

func parseListing(text string) listing {
	l := listing{map[string]string{}, map[string][]rule{}}
	for line := range strings.Lines(text) {
		command, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch chain, spec, _ := strings.Cut(rest, " "); command {
		case "-P":
			l.policies[chain], l.chains[chain] = spec, nil
		case "-N":
			l.chains[chain] = nil
		case "-A":
			l.chains[chain] = append(l.chains[chain], parseRule(spec))
		}
	}
	return l
}

func parseRule(spec string) rule {
	r := rule{spec: spec, words: word.FindAllString(spec, -1)}
	if i := slices.Index(r.words, "--comment"); i >= 2 && i+1 < len(r.words) {
		r.comment = strings.Trim(r.words[i+1], `"`)
		r.words = slices.Delete(r.words, i-2, i+2)
	}
	i := slices.IndexFunc(r.words, func(w string) bool { return w == "-j" || w == "-g" })
	r.conditional = i != 0
	if i >= 0 && i+1 < len(r.words) {
		r.target = r.words[i+1]
	}
	return r
}

// value returns the argument of an option that is not negated, or "".
func (r rule) value(option string) string {
	if i := slices.Index(r.words, option); i >= 0 && i+1 < len(r.words) && (i == 0 || r.words[i-1] != "!") {
		return r.words[i+1]
	}
	return ""
}

func (l listing) has(chain string) bool {
	_, ok := l.chains[chain]
	return ok
}

// maxDepth is the depth of the kernel's jump stack.
const maxDepth = 16

// ends reports whether no packet gets past a rule, because it drops all or leads to a chain that ends so.
func (l listing) ends(r rule, depth int) bool {
	if r.conditional || depth > maxDepth {
		return false
	}
	if r.target == "DROP" || r.target == "REJECT" {
		return true
	}
	rules := l.chains[r.target]
	i := slices.IndexFunc(rules, func(r rule) bool {
		return r.target == "RETURN" || slices.Contains(r.words, "-g") || !r.conditional && r.target != "LOG"
	})
	return i >= 0 && l.ends(rules[i], depth+1)
}

// dockerBridges returns the bridges for which Docker has rules. Docker 28 moved these out of FORWARD.
func (l listing) dockerBridges() (out []string) {
	for _, r := range slices.Concat(l.chains["FORWARD"], l.chains["DOCKER-BRIDGE"], l.chains["DOCKER-FORWARD"]) {
		if bridge := r.value("-o"); bridge != "" && r.target == "DOCKER" {
			out = append(out, bridge)
		}
	}
	return out
}

// programChain matches the chains of programs that accept only the traffic of their own containers, VMs and tunnels.
var programChain = lazyregexp.MustCompile(`^(DOCKER($|-)|KUBE-|CNI-|NETAVARK|LIBVIRT_|FLANNEL-|cali-|CILIUM_|ts-|f2b-|` + chain + `$)`)

// allowlist returns the rules with which the operator accepts forwarded packets, and so relies on the policy for the others.
func (l listing) allowlist() (found []rule) {
	bridges, seen := l.dockerBridges(), map[string]bool{"DOCKER-USER": true}
	docker := func(name string) bool { return dockerBridge.MatchString(name) || slices.Contains(bridges, name) }
	for queue := []string{"FORWARD", "DOCKER-USER"}; len(queue) > 0; queue = queue[1:] {
		for _, r := range l.chains[queue[0]] {
			in, out := r.value("-i"), r.value("-o")
			// Before release 28, Docker has its rules in FORWARD. An internal network has only the one within its bridge.
			dockersRule := func() bool { return docker(in) || docker(out) || in != "" && in == out }
			byProgram := queue[0] == "FORWARD" && (dockersRule() || oldMesh.MatchString(r.spec))
			switch {
			case r.target == "ACCEPT" && !byProgram:
				found = append(found, r)
			case l.has(r.target) && !seen[r.target] && !programChain.MatchString(r.target):
				seen[r.target], queue = true, append(queue, r.target)
			}
		}
	}
	return found
}

// forContainers reports whether a rule names a device of overlayd's networks.
func (r rule) forContainers() bool {
	return slices.ContainsFunc([]string{r.value("-i"), r.value("-o")}, func(device string) bool {
		return strings.HasPrefix(device, gatewayPrefix) || strings.HasPrefix(device, routedPrefix)
	})
}
