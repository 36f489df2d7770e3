package rules

import (
	"net/netip"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(host, forwardChain)

// policyChain matches the chains in which a network policy drops on purpose.
var policyChain = lazyregexp.MustCompile(`^(cali|KUBE-|CILIUM|DOCKER-ISOLATION|DOCKER-INTERNAL)`)

// forwardChain reports a firewall that drops all that other programs' containers send through a tunnel, or receive from it. For
// egress it reports only a chain's policy, because a rule may be intended.
func forwardChain(s *facts.Snapshot, r *report) {
	if s.Host.Firewall == nil {
		return
	}
	var blocked ordered[firewall.Rule, string]
	accept := map[firewall.Rule][]fix.Rule{}
	for _, c := range crossings(s) {
		for _, p := range c.packets() {
			result := s.Host.Firewall.Through(p, firewall.Prerouting, firewall.Forward)
			at := result.Rule
			byChainPolicy := at.Number == 0
			mayBeIntended := !byChainPolicy && !c.tunnel || policyChain.MatchString(at.Chain)
			if !result.Dropped || mayBeIntended {
				continue
			}
			blocked.add(at, "from "+p.In+" to "+p.Out)
			accept[at] = append(accept[at], c.acceptRules(s.Host.Firewall)...)
		}
	}
	for at, directions := range blocked.all {
		commands := fix.At(at).Allow(s.Files, accept[at]...)
		r.add(cause.FirewallForward.With(args{"directions": printable.List(directions), "rule": at, "commands": commands}))
	}
}

// packets returns a packet for each direction. A tunnel must let new connections in, but egress needs only the replies.
func (c crossing) packets() []firewall.Packet {
	out := firewall.Packet{In: c.site.Example.Name, Out: c.out.Name, Src: c.site.Container(), Dst: c.to}
	back := out.Answer()
	if c.tunnel {
		back.State, back.Reply = firewall.New, false
	}
	return []firewall.Packet{out, back}
}

// acceptRules returns the rules that let those packets pass.
func (c crossing) acceptRules(rules *firewall.Ruleset) []fix.Rule {
	device := strings.Replace(c.site.Device, "cali+", "cali*", 1)
	out, back := fix.Rule{In: device, Out: c.out.Name}, fix.Rule{In: c.out.Name, Out: device}
	switch {
	case !c.tunnel:
		back.State = fix.Replies
	case fix.ManagerOf(rules) == fix.Firewalld: // its policies match addresses, and not devices
		cluster := []netip.Prefix{pool(c.site.Subnet)}
		return []fix.Rule{{Src: cluster, Dst: cluster}}
	}
	return []fix.Rule{out, back}
}
