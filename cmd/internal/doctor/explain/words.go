package explain

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// unchecked returns the step for a check that has failed itself.
func unchecked(check cause.Check, what string, err error) *overlaydv1.Step {
	return verdict.As(check, verdict.Unknown(cause.StepCheckFails, cause.Args{"what": what, "error": err}))
}

// errDetached means that an endpoint registered on this host has no interface.
var errDetached = errors.New("this host has no interface for it")

// lost returns the step for a missing container.
func lost(err error) *overlaydv1.Step {
	switch _, pod := errors.AsType[*vtep.NoPodError](err); {
	case pod:
		return verdict.Drops(cause.StepPodGone, cause.Args{"error": err})
	case errors.Is(err, link.ErrNoNamespace), errors.Is(err, link.ErrNotConnected):
		return verdict.Drops(cause.StepContainerGone, nil)
	case errors.Is(err, link.ErrMoved):
		return verdict.Drops(cause.StepInterfaceMoved, nil)
	}
	return verdict.Drops(cause.StepContainerGone, cause.Args{"error": err})
}

// dropped returns the step for a packet that overlayd drops.
func dropped(check cause.Check, r forward.DropReason) *overlaydv1.Step {
	return verdict.As(check, verdict.Drops(cause.StepDropped, dropArgs("it", r)))
}

// droppedOnHost returns the step for a drop by one of overlayd's rules. noTrack may be nil.
func droppedOnHost(r forward.DropReason, noTrack *firewall.Rule) *overlaydv1.Step {
	s := dropped(cause.CheckPass, r)
	if r != forward.ConntrackInvalid || noTrack == nil {
		return s
	}
	return verdict.Amend(s, cause.StepUntracked, cause.Args{"rule": noTrack, "list": noTrack.List()})
}

// dropArgs returns the arguments of cause.StepDropped.
func dropArgs(what string, r forward.DropReason) cause.Args {
	meaning, _, _ := strings.Cut(r.Help(), ": usually ") // what is usual for a counter says nothing about this packet
	return cause.Args{"what": what, "reason": r, "meaning": strings.TrimSuffix(strings.TrimPrefix(meaning, "Isolated network: "), ".")}
}

// interfaceOf returns the step for a fault in a container's interface, or nil.
func interfaceOf(c *vtep.Container) *overlaydv1.Step {
	switch {
	case c.Lost != nil:
		return lost(c.Lost)
	case !c.Up:
		up := c.Command("ip link set " + printable.Shell(c.Inside.Interface) + " up")
		return verdict.Drops(cause.StepInterfaceDown, cause.Args{"device": c.Inside.Interface, "enter": c.Command(""), "command": up})
	case c.Port != "":
		return verdict.Drops(cause.StepFaultyPort, cause.Args{"fault": c.Port})
	}
	return nil
}

// leave returns the steps for a packet leaving a container.
func leave(d *vtep.Departure, p vtep.Packet) []*overlaydv1.Step {
	c := &d.Container
	if s := interfaceOf(c); s != nil {
		return []*overlaydv1.Step{s}
	}
	if d.NoWay != nil {
		return []*overlaydv1.Step{noRoute(d, p.Dst)}
	}
	if d.Way.Here {
		return []*overlaydv1.Step{verdict.Passes(cause.CheckRoute, "the container keeps it", fmt.Sprintf("%v is its own address", p.Dst))}
	}
	decision := fmt.Sprintf("sends it from %v by %s", d.Way.Src, d.Way.Device)
	if d.Way.Device != c.Inside.Interface && d.Way.Device != c.Master {
		if d.HostDevice == "" && d.Sibling == "" {
			return []*overlaydv1.Step{strays(d, p.Dst)}
		}
		reason := "that leads to " + cmp.Or(d.HostDevice, "another network") + " on this host"
		return []*overlaydv1.Step{verdict.Passes(cause.CheckRoute, decision, reason)}
	}
	sends := verdict.Passes(cause.CheckRoute, decision, fmt.Sprintf("%v is on the same network", p.Dst))
	if d.Way.NextHop != p.Dst {
		sends.Reason = fmt.Sprintf("the route to %v leads to the gateway %v", p.Dst, d.Way.NextHop)
	}
	steps := []*overlaydv1.Step{sends}
	switch {
	case d.Unanswered == forward.NeighborUnknown && d.Way.NextHop != p.Dst:
		return append(steps, verdict.Drops(cause.StepNoSuchGateway, cause.Args{"gateway": d.Way.NextHop, "enter": c.Command("")}))
	case d.Unanswered != forward.NotDropped:
		id, args := cause.StepDropped, dropArgs("the request", d.Unanswered)
		args["hop"] = d.Way.NextHop
		i := slices.IndexFunc(c.Attached.Addresses, func(own netip.Prefix) bool { return own.Contains(p.Dst) })
		if i >= 0 && d.Unanswered == forward.NeighborUnknown {
			id = cause.StepHidden
			args["destination"], args["subnet"], args["network"] = p.Dst, c.Attached.Addresses[i].Masked(), "the network on "+d.Way.Device
		}
		return append(steps, verdict.As(cause.CheckNeighbor, verdict.Drops(id, args)))
	case !d.Owner.IsZero() && d.MAC != d.Owner:
		return append(steps, verdict.Drops(cause.StepStaleNeighbor, cause.Args{
			"wrong": d.MAC, "mac": d.Owner, "hop": d.Way.NextHop, "static": d.Way.Stated, "device": d.Way.Device, "enter": c.Command(""),
		}))
	}
	return steps
}

// strays returns the step for a packet that leaves through an interface on another network. Addresses on this network
// are unreachable that way.
func strays(d *vtep.Departure, to netip.Addr) *overlaydv1.Step {
	s := verdict.Drops(cause.StepOtherInterface, cause.Args{"device": d.Way.Device, "destination": to, "enter": d.Container.Command("")})
	if !convert.Contains(d.Container.Attached.Addresses, to) {
		s.Outcome = api.OutcomeUnknown
	}
	return s
}

// noRoute explains a failed route lookup in a container.
func noRoute(d *vtep.Departure, to netip.Addr) *overlaydv1.Step {
	args := cause.Args{"destination": to, "enter": d.Container.Command(""), "error": d.NoWay}
	if kind := trace.RouteType(d.NoWay); kind != "" {
		args[kind] = true
		return verdict.Drops(cause.StepRouteRefusedInside, args)
	}
	if errors.Is(d.NoWay, unix.ENETUNREACH) {
		return verdict.Drops(cause.StepNoRouteInside, args)
	}
	return verdict.Drops(cause.StepLookupFails, args)
}

// deliver returns the steps for a packet entering the destination container.
func deliver(a *vtep.Arrival) []*overlaydv1.Step {
	c := &a.Container
	if s := interfaceOf(c); s != nil {
		return []*overlaydv1.Step{s}
	}
	p, after := a.Packet, a.Stack.Request.Packet
	switch {
	case after.In == c.Inside.Interface && after.Dst == p.Dst && !slices.Contains(c.Inside.Addresses, p.Dst):
		return []*overlaydv1.Step{verdict.Drops(cause.StepAddressMissing, cause.Args{
			"device": c.Inside.Interface, "address": p.Dst, "prefix": prefixOf(c, p.Dst), "enter": c.Command(""),
			"floating": !registered(&c.Attached, p.Dst),
		})}
	case after.In == c.Inside.Interface && c.Inside.MAC != c.Attached.MAC:
		return []*overlaydv1.Step{verdict.Drops(cause.StepMACChanged, cause.Args{
			"device": c.Inside.Interface, "wrong": c.Inside.MAC, "mac": c.Attached.MAC, "enter": c.Command(""),
		})}
	case a.Filtered:
		args := verdict.ReversePath(p.Src, after.In, a.Back.Device, c.Command)
		args["who"], args["what"] = "the container", "it"
		return []*overlaydv1.Step{verdict.Drops(cause.StepRPFilter, args)}
	}
	steps := verdict.Filtered(a.Stack.Handshake, a.Stack.Opaque, c.Command)
	switch {
	case verdict.Ended(steps):
		return steps
	case after.Dst != p.Dst:
		return append(steps, translated(a.Stack.Request, a.Stack.DNAT))
	case !a.Listens:
		return append(steps, verdict.Redirected(verdict.Unheard("the container", after, a.Stack.Listeners),
			netip.AddrPortFrom(p.Dst, p.DstPort), netip.AddrPortFrom(after.Dst, after.DstPort), a.Stack.DNAT, c.Command))
	case p.Protocol == header.ProtoICMP:
		return append(steps, verdict.Passes(cause.CheckDeliver, "gets it", ""))
	}
	return append(steps, verdict.Passes(cause.CheckDeliver, "gets it", fmt.Sprintf("a program listens on port %d", after.DstPort)))
}

// translated returns the step for a packet that the container's own DNAT rule redirects.
func translated(r firewall.Result, rule *firewall.Rule) *overlaydv1.Step {
	args := cause.Args{"destination": r.Targets[0]}
	if rule != nil {
		args["rule"] = rule
	}
	return verdict.Unknown(cause.StepTranslated, args)
}

func prefixOf(c *vtep.Container, ip netip.Addr) netip.Prefix {
	for _, p := range c.Attached.Addresses {
		if p.Addr() == ip {
			return p
		}
	}
	return netip.PrefixFrom(ip, ip.BitLen())
}
