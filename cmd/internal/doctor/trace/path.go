package trace

import (
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
)

// path returns a step for each time that a packet enters this host or leaves a place.
func (t *Track) path(l leg) (steps []*overlaydv1.Step) {
	if len(l) == 0 {
		return nil
	}
	what := t.newScene(nil, l[0].role, packet{Flow: l[0].Flow}).what
	add := func(s *sighting, check cause.Check, format string, args ...any) {
		steps = append(steps, t.at(s.device.place.Name, verdict.Passes(check, fmt.Sprintf(format, args...), "")))
	}
	var (
		entry    *sighting // where the packet entered the present place
		previous *sighting // the sighting of the last step
	)
	for i, s := range l {
		name := s.device.Name
		sentInTunnel := previous != nil && previous.outer.valid() && previous.out
		switch {
		case i == 0 && !s.out && s.outer.valid():
			add(s, "arrive", "receives %s on %s, %s", what, name, s.tunnel())
		case i == 0 && !s.out:
			add(s, "arrive", "receives %s on %s, from %s", what, name, s.endpoint(s.Src))
			entry = s
		case !s.out:
			if entry == nil || entry.device.place != s.device.place {
				entry = s
			}
			continue
		case s.device.Kind == "bridge" && i+1 < len(l):
			continue
		case sentInTunnel && previous.outer.Dst == s.outer.Dst: // the lower device of a bond or VLAN
			continue
		case s.outer.valid():
			add(s, "tunnel", "sends %s by %s, %s", what, name, s.tunnel())
		case entry == nil || entry.device.place != s.device.place:
			add(s, cause.CheckRoute, "sends %s from %v by %s", what, s.Src.Addr(), name)
		default:
			add(s, cause.CheckForward, "forwards %s from %s to %s", what, entry.device.Name, name)
		}
		verdict.Last(steps).Reason = t.translationSince(previous, s)
		previous = s
	}
	return steps
}

// translationSince says how NAT or a proxy has changed a packet since the previous step. previous is nil for the first step.
func (t *Track) translationSince(previous, s *sighting) string {
	switch {
	case previous != nil:
		byProxy := t.hasResent(s.device.place) && previous.token != s.token
		return translation(previous.Flow, s.Flow, byProxy)
	case s.role == request && t.origin != nil: // the client is here, so the flow of its socket is known
		return translation(t.flow, s.Flow, false)
	}
	return ""
}

func (p *packet) tunnel() string {
	if p.outer.Protocol != header.ProtoUDP {
		return fmt.Sprintf("in IPIP from %v to %v", p.outer.Src.Addr(), p.outer.Dst.Addr())
	}
	return fmt.Sprintf("in VXLAN with VNI %d from %v to %v", p.vni, p.outer.Src.Addr(), p.outer.Dst)
}

// translation describes what NAT or a proxy has changed, or returns "".
func translation(before, after Flow, byProxy bool) string {
	var changes []string
	if before.Dst.Addr() != after.Dst.Addr() || before.Dst != after.Dst && before.Protocol != header.ProtoICMP {
		changes = append(changes, fmt.Sprintf("the destination %s to %s", before.endpoint(before.Dst), after.endpoint(after.Dst)))
	}
	if before.Src.Addr() != after.Src.Addr() {
		changes = append(changes, fmt.Sprintf("the source %v to %v", before.Src.Addr(), after.Src.Addr()))
	}
	if len(changes) == 0 {
		return ""
	}
	if byProxy {
		return "a proxy sends it on, and changes " + strings.Join(changes, ", and ")
	}
	return "NAT translates " + strings.Join(changes, ", and ")
}
