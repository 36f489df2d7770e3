package trace

import (
	"errors"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/nat"
)

// hostNetNS is the network namespace of this process.
const hostNetNS = "/proc/thread-self/ns/net"

// Passage is what this host would do now with a packet that it receives or routes. Fields after the first obstacle are empty.
type Passage struct {
	Dropped   bool               // by a rule of overlayd
	Rule      string             // the purpose of that rule
	Reason    forward.DropReason // under which it is counted; NotDropped if it is not
	Led       netip.AddrPort     // its destination after DNAT; invalid without
	Way       link.Way           // how the host sends it on; Way.Here: it is for the host itself
	NoWay     error
	Own       bool     // it is masqueraded as Way.Src
	Listens   bool     // with Way.Here: a program takes it
	Obstacles []string // firewall rules of others that drop such packets, each with the remedy
}

// Pass returns what becomes of a packet that arrives at a device of this host. "" stands for the device of the route back, or for
// none if the host sends the packet itself.
func Pass(device string, p Packet) (*Passage, error) {
	ns, err := link.OpenNamespace(hostNetNS)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	own := false // it comes from the host itself
	if device == "" {
		back, err := ns.WayTo(netip.Addr{}, p.Src)
		if err != nil {
			return nil, err
		}
		device, own = back.Device, back.Here
	}
	trial, err := nat.Read()
	if err != nil {
		return nil, err
	}
	out := &Passage{}
	q := nat.Packet{In: device, Src: p.Src, Dst: p.Dst, Protocol: p.Protocol, DstPort: p.DstPort}
	way, noWay := ns.WayTo(netip.Addr{}, p.Dst)
	q.ToHost = noWay == nil && way.Here
	follow := trial.Arrives
	if own {
		follow = trial.Starts
	}
	f := follow(&q)
	if f.Dropped {
		out.Dropped, out.Rule, out.Reason = true, f.Rule, f.Reason
		return out, nil
	}
	if f.To.IsValid() {
		out.Led = f.To
		q.Dst, q.DstPort, q.Translated, q.ToHost = f.To.Addr(), f.To.Port(), true, false
		way, noWay = ns.WayTo(netip.Addr{}, q.Dst)
	}
	if out.Way, out.NoWay = way, noWay; noWay != nil {
		return out, nil
	}
	if way.Here {
		out.Listens, err = ns.Listens(p.Protocol == header.ProtoUDP, netip.AddrPortFrom(q.Dst, q.DstPort))
		out.Listens = out.Listens || p.DstPort == 0
		return out, err
	}
	if own {
		return out, nil
	}
	q.Out = way.Device
	if f = trial.Passes(&q); f.Dropped {
		out.Dropped, out.Rule, out.Reason = true, f.Rule, f.Reason
		return out, nil
	}
	out.Own = f.Own
	if out.Obstacles, err = nat.Obstacles(); err != nil {
		return out, errors.Join(errors.New("look for firewall rules of others"), err)
	}
	return out, nil
}
