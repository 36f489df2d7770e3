package explain

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

func passes(check, decision, reason string) *overlaydv1.Step {
	return &overlaydv1.Step{Check: check, Outcome: api.OutcomePasses, Decision: decision, Reason: reason}
}

func drops(check, decision, reason, remedy string) *overlaydv1.Step {
	return &overlaydv1.Step{Check: check, Outcome: api.OutcomeDrops, Decision: decision, Reason: reason, Remedy: remedy}
}

func unknown(check, decision, reason string) *overlaydv1.Step {
	return &overlaydv1.Step{Check: check, Outcome: api.OutcomeUnknown, Decision: decision, Reason: reason}
}

// broken says that an interface which overlayd maintains does not pass the packet.
func broken(check, decision, fault string) *overlaydv1.Step {
	return drops(check, decision, "of the interface between them: "+fault, "overlayd mends that within seconds; if it does not, restart it")
}

// at sets where steps happen, and returns them.
func at(node, place string, steps ...*overlaydv1.Step) []*overlaydv1.Step {
	for _, s := range steps {
		s.Node, s.Place = node, place
	}
	return steps
}

// errDetached means that a host has no interface for an endpoint that is to be there.
var errDetached = errors.New("this host has no interface for it")

// lost says that there is no container at one end.
func lost(err error) *overlaydv1.Step {
	s := drops("container", "there is nobody", "", "start the container again, or remove what is left of it by `overlayctl endpoint rm`")
	switch {
	case errors.Is(err, link.ErrNoNamespace), errors.Is(err, link.ErrNotConnected):
		s.Reason = "the container has ended, or somebody has removed its interface"
	case errors.Is(err, link.ErrMoved):
		s.Reason, s.Remedy = "its interface is in another network namespace", "move it back, or attach the container again"
	default:
		s.Reason = err.Error()
	}
	return s
}

// dropped says that overlayd drops the packet.
func dropped(check string, r forward.DropReason) *overlaydv1.Step {
	return drops(check, "overlayd drops it as "+r.String(), strings.TrimSuffix(strings.TrimPrefix(r.Help(), "Isolated network: "), "."), "")
}

// interfaceOf says what is wrong with a container's interface, or nothing.
func interfaceOf(c *vtep.Container) *overlaydv1.Step {
	switch {
	case c.Lost != nil:
		return lost(c.Lost)
	case !c.Up:
		return drops("interface", fmt.Sprintf("its interface %s passes nothing", c.Inside.Interface), "somebody has set it down", fmt.Sprintf("run `%s`", c.Command("ip link set "+printable.Shell(c.Inside.Interface)+" up")))
	case c.Port != "":
		return broken("port", "it does not get from the container to the bridge of the network", c.Port)
	}
	return nil
}

// leave says what a container does with a packet.
func leave(d *vtep.Departure, p vtep.Packet) []*overlaydv1.Step {
	c := &d.Container
	if s := interfaceOf(c); s != nil {
		return []*overlaydv1.Step{s}
	}
	if d.NoWay != nil {
		return []*overlaydv1.Step{noWay(d, p.Dst)}
	}
	if d.Way.Here {
		return []*overlaydv1.Step{passes("route", "the container keeps it", fmt.Sprintf("%v is its own address", p.Dst))}
	}
	if d.Way.Device != c.Inside.Interface && d.Way.Device != c.Master {
		return []*overlaydv1.Step{{
			Check: "route", Outcome: api.OutcomeUnknown, Decision: fmt.Sprintf("it leaves by %s, which is not of this network", d.Way.Device),
			Reason: fmt.Sprintf("that is where the container's route to %v leads", p.Dst), Remedy: fmt.Sprintf("see `%s`", c.Command("ip route get "+p.Dst.String())),
		}}
	}
	sends := passes("route", fmt.Sprintf("sends it from %v by %s", d.Way.Src, d.Way.Device), fmt.Sprintf("%v is on the same network", p.Dst))
	if d.Way.NextHop != p.Dst {
		sends.Reason = fmt.Sprintf("the route to %v leads to the gateway %v", p.Dst, d.Way.NextHop)
	}
	steps := []*overlaydv1.Step{sends}
	switch forget := fmt.Sprintf("run `%s`", c.Command(fmt.Sprintf("ip neigh del %v dev %s", d.Way.NextHop, printable.Shell(d.Way.Device)))); {
	case d.Unanswered != forward.NotDropped:
		s := dropped("neighbor", d.Unanswered)
		s.Decision = fmt.Sprintf("nobody answers when it asks who has %v: overlayd drops the question as %v", d.Way.NextHop, d.Unanswered)
		return append(steps, s)
	case !d.Owner.IsZero() && d.MAC != d.Owner:
		why := "it has learned that before"
		if d.Way.Stated {
			why = "somebody has stated that in the container"
		}
		return append(steps, drops("neighbor", fmt.Sprintf("sends it to the MAC address %v, but %v has %v", d.MAC, d.Way.NextHop, d.Owner), why, forget))
	}
	return steps
}

// noWay says why a container sends nothing to an address.
func noWay(d *vtep.Departure, to netip.Addr) *overlaydv1.Step {
	get := d.Container.Command("ip route get " + to.String())
	why := map[unix.Errno]string{
		unix.EINVAL: "a route of the container throws packets away (blackhole)", unix.EACCES: "a route of the container forbids it (prohibit)",
		unix.EHOSTUNREACH: "a route of the container says that it cannot be reached (unreachable)",
	}
	for errno, reason := range why {
		if errors.Is(d.NoWay, errno) {
			return drops("route", fmt.Sprintf("does not send it to %v", to), reason, fmt.Sprintf("find that route by `%s`, and remove it", d.Container.Command("ip route")))
		}
	}
	if errors.Is(d.NoWay, unix.ENETUNREACH) {
		return drops("route", fmt.Sprintf("does not send it to %v", to), "the container has no route there", "attach the container to the network of that address, or give its own network a way out by `overlayctl network update NETWORK --internal=false`")
	}
	return drops("route", fmt.Sprintf("does not send it to %v", to), d.NoWay.Error(), fmt.Sprintf("see `%s`", get))
}

// deliver says what the container does that a packet is for.
func deliver(a *vtep.Arrival) []*overlaydv1.Step {
	c := &a.Container
	if s := interfaceOf(c); s != nil {
		return []*overlaydv1.Step{s}
	}
	p := a.Packet
	switch {
	case c.Master == "" && !slices.Contains(c.Inside.Addresses, p.Dst):
		return []*overlaydv1.Step{drops("address", "the container does not take it", fmt.Sprintf("its interface %s does not have the address %v", c.Inside.Interface, p.Dst), fmt.Sprintf("run `%s`", c.Command(fmt.Sprintf("ip addr add %v dev %s", prefixOf(c, p.Dst), printable.Shell(c.Inside.Interface)))))}
	case c.Master == "" && c.Inside.MAC != c.Attached.MAC:
		return []*overlaydv1.Step{drops("address", "the container does not take it", fmt.Sprintf("its interface %s has the MAC address %v in place of %v", c.Inside.Interface, c.Inside.MAC, c.Attached.MAC), fmt.Sprintf("run `%s`", c.Command(fmt.Sprintf("ip link set %s address %v", printable.Shell(c.Inside.Interface), c.Attached.MAC))))}
	case a.Filtered:
		return []*overlaydv1.Step{drops("rp_filter", "the container drops it", fmt.Sprintf("its route back to %v does not lead by %s, and rp_filter is on there", p.Src, c.Inside.Interface), fmt.Sprintf("see `%s`", c.Command("ip route get "+p.Src.String())))}
	case !a.Listens:
		return []*overlaydv1.Step{drops("listen", "the container refuses it", fmt.Sprintf("no program listens on port %d of %v", p.DstPort, p.Dst), "start the server, and let it listen at all addresses (0.0.0.0) and not at 127.0.0.1 alone")}
	}
	steps := []*overlaydv1.Step{passes("deliver", "gets it", "")}
	if a.NoWayBack != nil || a.Back.Device != c.Inside.Interface && a.Back.Device != c.Master && !a.Back.Here {
		why := fmt.Sprintf("its route to %v does not lead by this network", p.Src)
		if a.NoWayBack != nil {
			why = "it has no route to " + p.Src.String()
		}
		steps = append(steps, &overlaydv1.Step{Check: "answer", Outcome: api.OutcomeWarns, Decision: "its answer does not come back this way", Reason: why, Remedy: fmt.Sprintf("see `%s`", c.Command("ip route get "+p.Src.String()))})
	}
	return steps
}

func prefixOf(c *vtep.Container, ip netip.Addr) netip.Prefix {
	for _, p := range c.Attached.Addresses {
		if p.Addr() == ip {
			return p
		}
	}
	return netip.PrefixFrom(ip, ip.BitLen())
}

// underlay says whether a path carries packets. heard means that the other host has got something from here a moment ago, and asked that it
// could be asked. sealed means that the packet is encrypted, so that it needs the daemon there.
func underlay(p *vtep.PathStatus, heard, asked, sealed bool) *overlaydv1.Step {
	var tested, eaten bool
	for _, r := range p.Tests {
		if !r.Full && r.Shape == probe.ShapePlain {
			tested = r.Back > 0
		}
		eaten = eaten || !r.Full && r.Shape == probe.ShapeVXLAN && r.Back == 0
	}
	reachable := slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.Chosen && c.State == pathmtu.StateReachable.String() })
	probed := !slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.State == vtep.StateNotProbed })
	size := fmt.Sprintf("the path carries packets of %d bytes", p.PathMTU)
	const open = "open the UDP port of VXLAN between the hosts, in their firewalls and in the security groups of a cloud; `overlayctl doctor` on both says more"
	switch {
	case !p.Remote.IsValid() || p.Problem != "" && !tested && !heard:
		return drops("path", "it does not get to the other host", p.Problem, "see `overlayctl peers`")
	case tested && eaten:
		return drops("path", "it is lost on the way to the other host", "test packets come back, but not those that hold VXLAN", "have VXLAN pass on the way, or state another underlay.port on all hosts")
	case tested:
		return passes("path", "the underlay carries it", "test packets came back just now, and "+size)
	case heard:
		return &overlaydv1.Step{Check: "path", Outcome: api.OutcomeWarns, Decision: "the underlay carries it, but not the answer", Reason: "test packets get there, and nothing comes back", Remedy: open}
	case probed && !asked && !reachable && !sealed:
		return unknown("path", "overlayd on the other host answers neither test packets nor requests: if only the daemon is down, the kernel there may still deliver it",
			"see whether the host is up and overlayd runs there; if so, "+open)
	case probed && (asked || !reachable):
		return drops("path", "it is lost on the way to the other host", "no test packet gets there", open)
	}
	return passes("path", "the underlay carries it, as far as is known", size)
}
