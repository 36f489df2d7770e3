package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/suppress"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
)

// Container is a container's end of an attachment as it is now.
type Container struct {
	Attached
	link.Inside
	Lost error  // why it cannot be looked at: it wraps link.ErrNoNamespace, link.ErrNotConnected or link.ErrMoved if that is why
	Port string // why its port of the bridge passes no frames; "" if it does
}

// Command returns the command line that runs a command in the container's network namespace.
func (c *Container) Command(line string) string { return sandbox.Enter(c.NetNS) + " " + line }

// Departure is the way of a packet from a container as far as overlayd has sent it, as things are now. What comes behind an obstacle is
// not filled in.
type Departure struct {
	Container Container
	Way       link.Way
	NoWay     error // why the container does not send it; wraps the answer of its kernel

	// MAC is that to which the frame goes. If the container does not know it, it asks for it; Unanswered is why it gets no answer.
	MAC        addr.MAC
	Asks       bool
	Unanswered forward.DropReason
	Owner      addr.MAC // which the next hop has by the tables; zero = none

	Packet   []byte             // as it leaves the container
	Reason   forward.DropReason // why overlayd drops it. DestinationLocal means that the bridge delivers it on this host
	Here     string             // with DestinationLocal: ID of the endpoint that gets it, or "" for the bridge itself
	HostPort string             // the device of this host by which it gets it, if Here is its own port
	Uplink   string             // why nothing gets from the bridge to overlayd; "" if it does
	Peers    []netip.Addr       // to which it is sent, by name; several if it is for all
	Source   netip.Addr         // outer source address of what is sent to the first of them
	Outgoing []byte             // what is sent there, in the clear
	Sealed   bool               // it is encrypted before

	Largest     int                // bytes of the largest packet that the container sends on this way
	LargeReason forward.DropReason // what becomes of one that may not be fragmented
}

// Depart returns the way of a packet that the container of an endpoint of this host sends. Its kernel chooses the source address if p
// has none. The error wraps ErrNoNetwork, or says that there is no such endpoint.
func (v *VTEP) Depart(network, id string, p Packet) (*Departure, error) {
	n, ns, c, err := v.container(network, id)
	if err != nil {
		return nil, err
	}
	d := &Departure{Container: c}
	if c.Lost != nil {
		return d, nil
	}
	defer ns.Close()
	if !c.Up && c.Master == "" {
		return d, nil
	}
	if d.Way, d.NoWay = ns.WayTo(p.Src, p.Dst); d.NoWay != nil || d.Way.Here || d.Way.Device != c.Inside.Interface && d.Way.Device != c.Master {
		return d, nil
	}
	if p.Src = d.Way.Src; !p.Src.IsValid() {
		d.NoWay = errors.New("its interface has no address to send from")
		return d, nil
	}
	d.Owner, _ = n.fwd.Neighbors.Lookup(d.Way.NextHop)
	if d.MAC = d.Way.MAC; d.MAC.IsZero() {
		d.Asks = true
		if d.MAC, d.Unanswered = v.answerTo(n, c.Inside.MAC, p.Src, d.Way.NextHop); d.Unanswered != forward.NotDropped {
			return d, nil
		}
	}
	d.Packet = p.Bytes(0)
	t := v.tables.TryLeave(n.fwd, inFrame(c.Inside.MAC, d.MAC, d.Packet), v.cfg.Underlay.Port)
	if d.Reason = t.Reason; t.Reason == forward.DestinationLocal {
		// A packet for the gateway's MAC address goes to the gateway interface, unless it is for the bridge itself.
		routed := d.MAC == n.fwd.GatewayMAC && !slices.Contains(n.cfg.Gateways, p.Dst) && !IsResolver(p.Dst)
		for _, a := range v.Attachments(network) {
			if a.MAC == d.MAC || routed && a.Router {
				if d.Here = a.ID; a.Router {
					d.HostPort = a.Interface
				}
			}
		}
		return d, nil
	}
	if d.Uplink, err = n.sandbox.PortState(n.cfg.Device); err != nil || len(t.VTEPs) == 0 {
		return d, err
	}
	for _, id := range t.VTEPs {
		d.Peers = append(d.Peers, v.tables.VTEP(id).Name)
	}
	d.Outgoing, d.Sealed = t.Datagrams[0], t.Sealed
	v.sendMu.RLock()
	if id := int(t.VTEPs[0]); id < len(v.dests) && v.dests[id].Endpoint != nil {
		d.Source = v.dests[id].Endpoint.Local
	}
	v.sendMu.RUnlock()
	d.Largest = min(c.Inside.MTU, d.Way.MTU)
	d.LargeReason = v.tables.TryLeave(n.fwd, inFrame(c.Inside.MAC, d.MAC, p.Bytes(d.Largest)), v.cfg.Underlay.Port).Reason
	return d, nil
}

// answerTo returns which MAC address a container gets for an address that it asks for, or why it gets none.
func (v *VTEP) answerTo(n *network, asker addr.MAC, sender, target netip.Addr) (addr.MAC, forward.DropReason) {
	owner, known := n.fwd.Neighbors.Lookup(target)
	t := v.tables.TryLeave(n.fwd, suppress.Question(asker, sender, target), v.cfg.Underlay.Port)
	switch {
	case t.Answer != nil:
		return header.Ethernet(t.Answer).Src(), forward.NotDropped
	case t.Reason == forward.DestinationLocal && known: // who hears it from the bridge, and answers
		return owner, forward.NotDropped
	case t.Reason == forward.NotDropped: // nobody knows who has it now
		return addr.Broadcast, forward.NotDropped
	}
	return addr.MAC{}, t.Reason
}

// Arrival is the way of a datagram on the host that it comes to, as things are now. What comes behind an obstacle is not filled in.
type Arrival struct {
	Reason    forward.DropReason // why overlayd drops it
	Uplink    string             // why nothing gets from overlayd to the bridge; "" if it does
	Container Container          // that it is for
	Packet    Packet             // what came
	Filtered  bool               // the container's kernel drops it by rp_filter
	Listens   bool               // a socket takes it; always true for a ping
	Back      link.Way           // how the container would answer
	NoWayBack error
}

// Arrive returns what becomes of a datagram that comes here from the outer source from, for the container of an endpoint. sealed says that
// it would come encrypted, though datagram is not. The errors are those of Depart, or say that the datagram holds no IP packet.
func (v *VTEP) Arrive(network, id string, from netip.Addr, datagram []byte, sealed bool) (*Arrival, error) {
	n, err := v.named(network)
	switch {
	case err != nil:
		return nil, err
	case n.sandbox == nil:
		return nil, fmt.Errorf("network %s has no containers", network)
	case len(datagram) <= header.VXLANLen+header.EthernetLen || !header.VXLAN(datagram).ValidVNI():
		return nil, errors.New("the datagram holds no frame of VXLAN")
	}
	a := &Arrival{Reason: v.tables.TryArrive(from, datagram, sealed, v.cfg.Underlay.Port).Reason}
	if a.Reason != forward.NotDropped {
		return a, nil
	}
	if a.Uplink, err = n.sandbox.PortState(n.cfg.Device); err != nil || a.Uplink != "" {
		return a, err
	}
	return a, v.Deliver(a, network, id, datagram[header.VXLANLen+header.EthernetLen:])
}

// Deliver adds to a what becomes of an IP packet that the bridge has for the container of an endpoint.
func (v *VTEP) Deliver(a *Arrival, network, id string, packet []byte) error {
	p, err := ParsePacket(packet)
	if err != nil {
		return err
	}
	a.Packet = p
	_, ns, c, err := v.container(network, id)
	if a.Container = c; err != nil || c.Lost != nil {
		return err
	}
	defer ns.Close()
	a.Listens = true
	if p.Protocol == header.ProtoTCP || p.Protocol == header.ProtoUDP {
		if a.Listens, err = ns.Listens(p.Protocol == header.ProtoUDP, netip.AddrPortFrom(p.Dst, p.DstPort)); err != nil {
			return err
		}
	}
	a.Back, a.NoWayBack = ns.WayTo(p.Dst, p.Src)
	a.Filtered, err = ns.Filters(c.Inside.Interface, p.Src, a.Back, a.NoWayBack)
	return err
}

// container looks at the container of an endpoint. The namespace is the caller's to close, unless the container is lost.
func (v *VTEP) container(network, id string) (*network, *link.Namespace, Container, error) {
	n, err := v.named(network)
	if err != nil {
		return nil, nil, Container{}, err
	}
	all := v.Attachments(network)
	i := slices.IndexFunc(all, func(a Attached) bool { return a.ID == id })
	if i < 0 {
		return nil, nil, Container{}, fmt.Errorf("endpoint %s is not attached to network %s on this host", id, network)
	}
	c := Container{Attached: all[i]}
	ns, err := link.OpenNamespace(c.NetNS)
	if err == nil {
		if c.Inside, err = n.sandbox.Look(ns, id); err == nil {
			c.Port, err = n.sandbox.PortState(link.HostEnd(id))
		}
	}
	if err != nil {
		if ns != nil {
			ns.Close()
		}
		c.Lost, ns = err, nil
	}
	return n, ns, c, nil
}
