package explain

import (
	"cmp"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep"
)

// receive traces a packet into a container and the reply out of it. routed means that this host routed the packet, so
// the reply may return through another host device. The reply's departure is nil unless every step passes.
func receive(host Host, network, id string, a *vtep.Arrival, routed bool) ([]*overlaydv1.Step, *vtep.Departure) {
	steps, p := deliver(a), a.Packet
	if verdict.Ended(steps) {
		return steps, nil
	}
	steps = append(limited(a.Container.NetNS, a.Container.Inside.Interface), steps...)
	reply := replyTo(p)
	d, err := host.Depart(network, id, reply)
	if err != nil {
		return append(steps, unchecked(cause.CheckAnswer, "its reply", err)), nil
	}
	s := verdict.Last(leave(d, reply))
	switch {
	case s.Outcome != api.OutcomePasses:
	case !routed && (d.HostDevice != "" || d.Sibling != ""):
		s = strays(d, reply.Dst)
	case d.Way.Here:
		s = verdict.Drops(cause.StepDuplicateClient, cause.Args{"address": p.Src, "enter": d.Container.Command("")})
	case d.Reason != forward.NotDropped && d.Reason != forward.DestinationLocal:
		s = dropped(cause.CheckForward, d.Reason)
	case !routed && d.Way.NextHop != reply.Dst && !strings.HasPrefix(d.Way.Device, convert.RoutedDevice):
		s = verdict.Unknown(cause.StepOtherGateway, cause.Args{
			"gateway": d.Way.NextHop, "destination": reply.Dst, "enter": d.Container.Command(""),
		})
	default:
		return steps, d
	}
	s.Check, s.Decision = string(cause.CheckAnswer), "the reply goes wrong: "+s.Decision
	return append(steps, verdict.OfReply(s)), nil
}

func replyTo(p vtep.Packet) vtep.Packet {
	return vtep.Packet{Src: p.Dst, Dst: p.Src, Protocol: p.Protocol, SrcPort: cmp.Or(p.DstPort, p.SrcPort), DstPort: p.SrcPort}
}
