package standalone

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// astray returns the step for a packet that has failed after it left by the default route, if this host should have sent it otherwise.
// It returns nil if nothing suggests that, and adds a mere doubt to the last step. test is the packet as the client sent it.
func (h *host) astray(test trace.Flow, f trace.Fate) *overlaydv1.Step {
	src, dst := f.Exit.Flow.Src.Addr(), f.Exit.Flow.Dst.Addr()
	specific := slices.ContainsFunc(h.own.Routes, func(r facts.Route) bool { return r.Dst.Bits() > 1 && r.Dst.Contains(dst) })
	if f.Exit.Tunneled || cause.HasCheck(f.End, cause.CheckListen) || !cause.HasCheck(f.End, cause.CheckPath) && f.End.Node == h.node {
		return nil
	}
	// The subnets of an overlay's nodes are parts of one range, usually a /16.
	near := func(a netip.Addr) bool {
		if a.Is4() {
			return netip.PrefixFrom(a, 16).Contains(dst)
		}
		return netip.PrefixFrom(a, 48).Contains(dst)
	}
	var tunnel *facts.Link
	overlay := h.own.Owner(test.Src.Addr()) == nil && near(test.Src.Addr())
	for i, l := range h.own.Links {
		if l.VXLAN != nil {
			tunnel = &h.own.Links[i]
			overlay = overlay || slices.ContainsFunc(l.Addresses, func(p netip.Prefix) bool { return near(p.Addr()) })
		}
	}
	underlay := slices.ContainsFunc(h.own.Routes, func(r facts.Route) bool {
		return r.Dst.Bits() <= 1 && r.Gateway.IsValid() && near(r.Gateway)
	})
	failed := f.Outcome() == api.OutcomeDrops
	lacksRoute := !specific && !underlay
	mayBeService := dst.IsPrivate() && dst == test.Dst.Addr()
	args := cause.Args{"source": src, "destination": dst, "failed": failed}
	var s *overlaydv1.Step
	switch {
	case lacksRoute && overlay && tunnel != nil:
		args["device"], args["down"] = tunnel.Name, !tunnel.Up
		s = cause.StepNoOverlayRoute.With(args).Step(f.Outcome())
	case lacksRoute && overlay: // only the similar address suggests an overlay
		s = verdict.Unknown(cause.StepNoOverlayRoute, args)
	case lacksRoute && tunnel != nil && mayBeService:
		f.End.Reason += fmt.Sprintf("; it took the default route with the source %v, "+
			"so if %v is a service's address, this host lacks its DNAT rule", src, dst)
		return nil
	case h.own.Owner(src) == nil && src.IsPrivate() && !near(src) && f.End.Node == h.node:
		s = verdict.Unknown(cause.StepNotMasqueraded, args)
		if rule := f.Exit.NoTrack; rule != nil {
			s = verdict.Amend(s, cause.StepLeavesUntracked, cause.Args{"rule": rule, "list": rule.List()})
		}
	default:
		return nil
	}
	s.Reply = failed
	return s
}
