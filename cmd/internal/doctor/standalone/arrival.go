package standalone

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/doctor/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/cmd/internal/doctor/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/printable"
)

// arrival follows the packet of a client on another host. An injected packet shows this host's faults at once. Only the client's own
// packet shows those of the underlay, so arrival then waits for one.
func (h *host) arrival(ctx context.Context, src netip.Addr, to string, protocol uint8, port uint16) (*overlaydv1.ExplainResponse, error) {
	dst, notAddress := netip.ParseAddr(to)
	dst = dst.Unmap().WithZone("")
	server, err := h.find(ctx, to, false)
	if notAddress != nil && err != nil {
		return nil, fmt.Errorf("to: %s: %w; %v is on another host, so TO has to be on this one", printable.Quote(to), err, src)
	} else if notAddress != nil {
		dst = server.addressFor(&end{addresses: []netip.Prefix{netip.PrefixFrom(src, src.BitLen())}})
	}
	routed := h.own.Owner(dst) != nil || slices.ContainsFunc(h.own.Routes, func(r facts.Route) bool { return r.Dst.Bits() > 1 && r.Dst.Contains(dst) && !r.Gateway.IsValid() })
	switch {
	case src.BitLen() != dst.BitLen():
		return nil, fmt.Errorf("to: %s has no address of the family of %v", to, src)
	case h.Datagram == nil && server == nil && !routed:
		return nil, fmt.Errorf("neither %v nor %v is on this host: run explain on the client's host", src, dst)
	}
	observer, err := trace.Observe(h.node, h.places(server)...)
	if err != nil {
		return nil, err
	}
	defer observer.Close()
	res := &overlaydv1.ExplainResponse{Sent: true, From: src.String(), To: dst.String()}
	if server != nil {
		res.To = fmt.Sprintf("%s (%v)", h.title(server), dst)
	}
	flow := h.Datagram.Carried(trace.Flow{Protocol: protocol, Src: netip.AddrPortFrom(src, 0), Dst: netip.AddrPortFrom(dst, port)})
	sized := h.Datagram != nil && h.Datagram.Size > 0
	sender := src
	if d := h.Datagram; d != nil {
		sender = d.From
		if !observer.Owns(d.To.Addr()) {
			s := verdict.Warns(cause.StepWrongHost, cause.Args{"address": d.To.Addr()})
			res.Steps = verdict.At(h.node, trace.HostName, s)
		}
	}

	var real *trace.Track
	if !h.Datagram.Asks() { // an injected neighbour request looks like a real one
		real, err = observer.Expect(flow)
		if err != nil {
			return nil, err
		}
	}
	var predicted *overlaydv1.Step
	if h.Datagram != nil || routed {
		predicted = observer.Predict(flow, h.Datagram)
	}
	injected, notInjected := trace.Fate{}, errors.New("it is not known to be in VXLAN")
	if h.Datagram != nil && predicted == nil {
		injected, notInjected = observer.Inject(ctx, flow, h.Datagram)
	}
	if real == nil {
		real, err = observer.Expect(flow)
		if err != nil {
			return nil, err
		}
	}
	wait := h.Wait
	suspect := verdict.Is(injected.End, cause.StepOtherVTEP, cause.StepVanishes)
	faulty := notInjected == nil && (injected.Outcome() == api.OutcomeDrops || suspect)
	if faulty || sized {
		wait = 0
	} else if wait > 0 && h.Notice != nil {
		h.Notice(fmt.Sprintf("Waiting up to %v for a packet from %v. Repeat explain on %v now, or let the client try.", wait, src, sender))
	}
	switch {
	case !sized && real.Comes(ctx, wait):
		record(res, real.Follow(ctx, 3500*time.Millisecond))
	case predicted != nil:
		res.Steps, res.Outcome, res.Sent = append(res.Steps, predicted), predicted.Outcome, false
	case notInjected != nil:
		s := verdict.Unknown(cause.StepNoneCame, cause.Args{"wait": wait, "error": notInjected})
		res.Steps, res.Outcome = append(res.Steps, verdict.At(h.node, "path from "+sender.String(), s)...), s.Outcome
	case faulty:
		record(res, injected)
	default:
		record(res, injected)
		s := h.missing(injected, sender, wait)
		res.Steps, res.Outcome, res.Arrived = append(res.Steps, verdict.At(h.node, "path from "+sender.String(), s)...), s.Outcome, false
	}
	return res, ctx.Err()
}

// missing returns the last step if this host handles an injected packet, and the client's did not come.
func (h *host) missing(injected trace.Fate, sender netip.Addr, wait time.Duration) *overlaydv1.Step {
	if injected.End.Outcome == api.OutcomeUnknown { // the step below says more
		injected.End.Outcome, injected.End.Reason, injected.End.Remedy = api.OutcomePasses, "", ""
	}
	args := cause.Args{"wait": wait, "sender": sender, "port": h.Datagram.To.Port(), "unchecked": strings.Join(injected.Unchecked, "; ")}
	switch {
	case h.Datagram.Size > 0:
		return verdict.Unknown(cause.StepOnlyInjectedLarge, args)
	case injected.Answered:
		return verdict.Unknown(cause.StepPathWorks, args)
	}
	return verdict.Unknown(cause.StepOnlyInjected, args)
}
