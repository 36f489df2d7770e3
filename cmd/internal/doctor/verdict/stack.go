package verdict

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/fix"
	"github.com/overlayd/overlayd/internal/holders"
	"github.com/overlayd/overlayd/internal/printable"
)

// The steps in this file check the kernel of a container or host. Their command parameter wraps a command line so that
// it runs there.

// CheckDoubt marks a step whose outcome is unknown, and after which the walk goes on. A later step may be certain.
const CheckDoubt = "doubt"

// OnHost is the command parameter for the host itself.
func OnHost(line string) string { return line }

// Filtered returns the firewall's verdicts on the request and the reply. It returns no steps if both pass.
func Filtered(h firewall.Handshake, opaque []string, command func(string) string) (steps []*overlaydv1.Step) {
	for _, what := range opaque {
		steps = append(steps, Unknown(CheckDoubt, "it may be dropped here", "explain cannot judge "+what))
	}
	for i, r := range []firewall.Result{h.Request, h.Reply} {
		if !r.Dropped && !r.Unsure {
			continue
		}
		what, why := []string{"it", "the reply"}[i], r.Rule.String()
		if r.Rule.Comment != "" {
			why += ", with the comment " + printable.Quote(r.Rule.Comment)
		}
		s := Drops("firewall", "its firewall drops "+what, why, fmt.Sprintf("accept the connection ahead of that: see `%s`", command(r.Rule.List())))
		switch {
		case r.Rule.Base != nil && fix.IsOwn(r.Rule.Base.Table.Name, r.Rule.Chain):
			s.Remedy = fix.OwnRule
		case fix.MustStayApart(&r.Packet):
			s.Remedy = fix.StayApart
		}
		if r.Unsure {
			s.Check, s.Outcome, s.Decision, s.Reason = CheckDoubt, api.OutcomeUnknown, "its firewall may drop "+what, "that depends on "+why
		}
		if i == 1 {
			s = OfReply(s, r.Packet.Protocol)
		}
		if steps = append(steps, s); r.Dropped {
			break
		}
	}
	return steps
}

// OfReply downgrades a blocked reply to a warning for UDP, which is delivered without one.
func OfReply(s *overlaydv1.Step, protocol byte) *overlaydv1.Step {
	if protocol == header.ProtoUDP {
		s.Outcome = api.OutcomeWarns
	}
	return s
}

// Redirected adds to the result of Unheard that NAT has changed the destination. rule is nil if it is not known.
func Redirected(s *overlaydv1.Step, from, to netip.AddrPort, rule *firewall.Rule, command func(string) string) *overlaydv1.Step {
	if from == to || to.Port() == 0 {
		return s
	}
	by, list := "a NAT rule", "nft list ruleset"
	if rule != nil {
		by, list = rule.String(), rule.List()
	}
	s.Reason = fmt.Sprintf("%s redirects %v to %v; %s", by, from, to, s.Reason)
	s.Remedy = fmt.Sprintf("let the program that the rule is for, such as a proxy, accept connections to %v, or remove the rule: see `%s`", to, command(list))
	return s
}

// Unheard explains why no socket accepts a packet.
func Unheard(who string, p firewall.Packet, all []holders.Listener) *overlaydv1.Step {
	if p.Protocol == header.ProtoICMP {
		return Drops("listen", who+" ignores pings", "the sysctl icmp_echo_ignore_all is on there", "turn it off, or name a TCP port")
	}
	s := Drops("listen", who+" refuses it", fmt.Sprintf("no program listens on port %d of %v", p.DstPort, p.Dst), "start the server, or use the port that it has")
	var others []string
	for _, l := range all {
		switch {
		case l.Takes(netip.AddrPortFrom(p.Dst, p.DstPort), p.In):
			return Drops("listen", who+" ignores it", fmt.Sprintf("the accept queue of %v is full: the server does not accept its connections", l.At), "find out why the server hangs, or raise its backlog")
		case l.At.Port() == p.DstPort:
			where := l.At.String()
			if l.Device != "" {
				where += " of the device " + l.Device
			} else if l.V6Only {
				where += " for IPv6"
			}
			s.Reason, s.Remedy = s.Reason+"; the server listens only on "+where, "let it listen on all addresses: 0.0.0.0 for IPv4, and :: for IPv6"
			return s
		case !l.At.Addr().IsLoopback():
			others = append(others, fmt.Sprint(l.At.Port()))
		}
	}
	if slices.Sort(others); len(others) > 0 {
		s.Reason += "; its open ports are " + merge.List(slices.Compact(others))
	}
	return s
}
