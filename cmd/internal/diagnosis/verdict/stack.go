package verdict

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// The steps in this file check the kernel of a container or host. Their command parameter wraps a command line so that
// it runs there.

// OnHost is the command parameter for the host itself.
func OnHost(line string) string { return line }

// Filtered returns the firewall's verdicts on the request and the reply. It returns no steps if both pass.
func Filtered(h firewall.Handshake, opaque []string, command func(string) string) (steps []*overlaydv1.Step) {
	for _, what := range opaque {
		steps = append(steps, Unknown(cause.StepNotFollowed, cause.Args{"what": what}))
	}
	if rule := h.Request.Diverted; rule != nil {
		args := cause.Args{"rule": rule.String(), "enter": command(""), "list": rule.List()}
		return append(steps, Unknown(cause.StepDivertedByRule, args))
	}
	for i, r := range []firewall.Result{h.Request, h.Reply} {
		if !r.Dropped && !r.Unsure {
			continue
		}
		s := Rule(r, []string{"it", "the reply"}[i], command)
		if r.Unsure {
			s = Amend(s, cause.StepRuleMayDrop, nil)
			s.Outcome = api.OutcomeUnknown
		}
		if i == 1 {
			s = OfReply(s)
		}
		steps = append(steps, s)
		if r.Dropped {
			break
		}
	}
	return steps
}

// Rule returns the step for a firewall rule that drops a packet. what names that packet.
func Rule(r firewall.Result, what string, command func(string) string) *overlaydv1.Step {
	args := cause.Args{"what": what, "rule": r.Rule.String(), "unsure": !r.Dropped, "enter": command(""), "list": r.Rule.List()}
	if r.Rule.Comment != "" {
		args["comment"] = printable.Quote(r.Rule.Comment)
	}
	switch {
	case r.Rule.Base != nil && fix.IsOwn(r.Rule.Base.Table.Name, r.Rule.Chain):
		return Drops(cause.StepOwnRule, args)
	case fix.MustStayApart(&r.Packet):
		return Drops(cause.StepICCRule, args)
	}
	return Drops(cause.StepRule, args)
}

// Sysctl returns the fix that sets a sysctl.
func Sysctl(key string, value any, command func(string) string) string {
	if command("") == "" {
		return fix.Sysctl(fix.Host(), key, value).String()
	}
	return "run `" + command("sysctl -w "+printable.Shell(fmt.Sprint(key, "=", value))) + "`, and add that to the container's sysctls"
}

// ReversePath returns the arguments of cause.StepRPFilter. back is the device of the route to the source, or "".
func ReversePath(source netip.Addr, device, back string, command func(string) string) cause.Args {
	return cause.Args{"source": source, "device": device, "back": back, "sysctl": Sysctl("net/ipv4/conf/"+device+"/rp_filter", 2, command)}
}

// OfReply marks a step that blocks the reply.
func OfReply(s *overlaydv1.Step) *overlaydv1.Step {
	s.Reply = true
	return s
}

// Redirected adds to the result of Unheard that NAT has changed the destination. rule is nil if it is not known.
func Redirected(s *overlaydv1.Step, from, to netip.AddrPort, rule *firewall.Rule, command func(string) string) *overlaydv1.Step {
	if from == to || to.Port() == 0 || !Is(s, cause.StepPortClosed) {
		return s
	}
	by, list := "a NAT rule", "nft list ruleset"
	if rule != nil {
		by, list = rule.String(), rule.List()
	}
	return Amend(s, cause.StepRedirected, cause.Args{"rule": by, "from": from, "to": to, "enter": command(""), "list": list})
}

// Unheard explains why no socket accepts a packet.
func Unheard(who string, p firewall.Packet, all []holders.Listener) *overlaydv1.Step {
	if p.Protocol == header.ProtoICMP {
		return Drops(cause.StepIgnoresPings, cause.Args{"who": who})
	}
	args := cause.Args{"who": who, "port": p.DstPort, "destination": p.Dst, "localhost": p.Dst.IsLoopback()}
	var others []string
	for _, l := range all {
		switch {
		case l.Takes(netip.AddrPortFrom(p.Dst, p.DstPort), p.In):
			return Drops(cause.StepAcceptQueue, cause.Args{"who": who, "listener": l.At, "full": true})
		case l.At.Port() == p.DstPort:
			where := l.At.String()
			if l.Device != "" {
				where += " of the device " + l.Device
			} else if l.V6Only {
				where += " for IPv6"
			}
			args["listener"] = where
			return Drops(cause.StepPortClosed, args)
		case !l.At.Addr().IsLoopback():
			others = append(others, fmt.Sprint(l.At.Port()))
		}
	}
	slices.Sort(others)
	args["ports"] = printable.List(slices.Compact(others))
	return Drops(cause.StepPortClosed, args)
}
