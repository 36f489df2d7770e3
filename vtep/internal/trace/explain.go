package trace

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/suppress"
	"github.com/overlayd/overlayd/vtep/internal/attachment"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
)

// Container is the current state of the container's end of an attachment.
type Container struct {
	attachment.Attached
	link.Inside
	Lost error  // why it cannot be inspected; may wrap link.ErrNoNamespace, link.ErrNotConnected or link.ErrMoved
	Port string // why its port of the bridge passes no frames; "" if it does
	Veth string // of a pod: its device on the host
}

// Command returns the command line that runs a command in the container's network namespace.
func (c *Container) Command(line string) string { return sandbox.Enter(c.NetNS) + " " + line }

// Departure is the predicted path of a packet from a container to the underlay. Fields after the first obstacle are
// empty.
type Departure struct {
	Container Container
	Way       link.Way
	NoWay     error // why the container cannot send it; wraps the route lookup's errno
	Stack     Stack
	// If the route uses another interface, Sibling is its attachment ID, or HostDevice is its peer device on this host.
	// Both may be empty.
	Sibling, HostDevice string

	// MAC is the frame's destination. Asks means that the container must resolve it first, and Unanswered is why that
	// fails.
	MAC        addr.MAC
	Asks       bool
	Unanswered forward.DropReason
	Owner      addr.MAC // the next hop's MAC address in overlayd's tables; zero = none

	Packet   []byte             // as it leaves the container
	Reason   forward.DropReason // why overlayd drops it. DestinationLocal means that the bridge delivers it on this host
	Here     string             // with DestinationLocal: ID of the endpoint that gets it, or "" for the bridge itself
	HostPort string             // name of the gateway interface, if Here refers to it
	Uplink   string             // why the TAP's bridge port cannot forward; "" if it can
	Peers    []netip.Addr       // destination VTEPs; several if it is flooded
	Source   netip.Addr         // outer source address towards the first peer
	Outgoing []byte             // the datagram for that peer, in plaintext
	Sealed   bool               // it would be encrypted

	Largest     int                // size of the largest packet that the container sends on this route
	LargeReason forward.DropReason // outcome for such a packet with DF set
}

// Depart predicts the path of a packet sent by an endpoint's container.
func (h *Host) Depart(network, id string, p FiveTuple) (*Departure, error) {
	n, ns, c, err := h.container(network, id)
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
	reachesBridge, err := h.routeInContainer(d, n, ns, p)
	if err != nil {
		return nil, err
	}
	if !reachesBridge {
		return d, nil
	}
	p.Src = d.Way.Src
	return d, h.forwardFromBridge(d, n, p)
}

// routeInContainer records the container's route and firewall verdict in d. It reports whether the route leads to the network's bridge.
func (h *Host) routeInContainer(d *Departure, n Network, ns *link.Namespace, p FiveTuple) (reachesBridge bool, err error) {
	c := &d.Container
	// The host forwards a pod's packet through its device on a routed network. The source is then not a local address.
	forwards := p.Src.IsValid() && c.Inside.Interface == n.Routed.Spec().Device
	from := p.Src
	if forwards {
		from = netip.Addr{}
	}
	d.Way, d.NoWay = ns.WayTo(from, p.Dst)
	if d.NoWay != nil {
		return false, nil
	}
	if d.Way.Here { // DNAT applies to it too
		local := p.between("", "lo")
		local.Src, local.ToLocal = cmp.Or(p.Src, p.Dst), true
		return false, ns.Do(func() error { d.Stack = readStack(local); return nil })
	}
	p.Src = cmp.Or(p.Src, d.Way.Src)
	if !p.Src.IsValid() {
		d.NoWay = errors.New("its interface has no address to send from")
		return false, nil
	}
	d.Way.Src = p.Src

	request := p.between("", d.Way.Device)
	if forwards {
		d.Stack.Request.Packet = request // Pass has checked the firewall
	} else {
		err := ns.Do(func() error {
			d.Stack = readStack(request)
			return nil
		})
		if err != nil {
			return false, err
		}
	}

	if c.Veth != "" && d.Way.Device == c.Inside.Interface { // a pod sends to its host
		d.HostDevice = c.Veth
		return false, nil
	}
	if d.Way.Device == c.Inside.Interface || d.Way.Device == c.Master {
		return true, nil
	}
	d.Sibling = h.find(func(a attachment.Attached) bool { return a.NetNS == c.NetNS && a.Interface == d.Way.Device })
	if d.Sibling == "" {
		d.HostDevice = hostEnd(ns, d.Way.Device)
	}
	return false, nil
}

// forwardFromBridge records in d how the next hop is resolved, and where the frame then goes.
func (h *Host) forwardFromBridge(d *Departure, n Network, p FiveTuple) (err error) {
	c := &d.Container
	d.Owner, _ = n.Tables.Neighbors.Lookup(d.Way.NextHop)
	d.MAC = d.Way.MAC
	if d.MAC.IsZero() {
		d.Asks = true
		d.MAC, d.Unanswered = h.resolve(n, c.Inside.MAC, p.Src, d.Way.NextHop)
		if d.Unanswered != forward.NotDropped {
			return nil
		}
	}
	d.Packet = p.Bytes(0)
	t := h.Tables.TryLeave(n.Tables, inFrame(c.Inside.MAC, d.MAC, d.Packet), h.Port)
	d.Reason = t.Reason
	if t.Reason == forward.DestinationLocal {
		d.findLocalReceiver(n, p.Dst)
		return nil
	}
	d.Uplink, err = n.Sandbox.PortState(n.Device)
	if err != nil || len(t.VTEPs) == 0 {
		return err
	}
	for _, id := range t.VTEPs {
		d.Peers = append(d.Peers, h.Tables.VTEP(id).Name)
	}
	d.Outgoing, d.Sealed, d.Source = t.Datagrams[0], t.Sealed, h.Source(t.VTEPs[0])
	d.Largest = min(c.Inside.MTU, d.Way.MTU)
	d.LargeReason = h.Tables.TryLeave(n.Tables, inFrame(c.Inside.MAC, d.MAC, p.Bytes(d.Largest)), h.Port).Reason
	return nil
}

// findLocalReceiver sets Here and HostPort for a frame that stays on this host.
func (d *Departure) findLocalReceiver(n Network, dst netip.Addr) {
	// A packet for the gateway's MAC address goes to the gateway interface, unless it is for the bridge itself.
	forBridge := slices.Contains(n.Gateways, dst) || slices.Contains(sandbox.Resolvers(), dst)
	routed := d.MAC == n.Tables.GatewayMAC && !forBridge
	to := n.Sandbox.Find(func(i *sandbox.Interface) bool { return i.MAC == d.MAC || routed && i.Router })
	if to == nil {
		return
	}
	d.Here = to.ID
	if to.Router {
		d.HostPort = to.Device
	}
}

// resolve returns the answer to a container's ARP or ND request, or why there is none.
func (h *Host) resolve(n Network, asker addr.MAC, sender, target netip.Addr) (addr.MAC, forward.DropReason) {
	owner, known := n.Tables.Neighbors.Lookup(target)
	t := h.Tables.TryLeave(n.Tables, suppress.Question(asker, sender, target), h.Port)
	switch {
	case t.Answer != nil:
		return header.Ethernet(t.Answer).Src(), forward.NotDropped
	case t.Reason == forward.DestinationLocal && known: // the owner gets the request from the bridge
		return owner, forward.NotDropped
	case t.Reason == forward.NotDropped: // the owner is unknown
		return addr.Broadcast, forward.NotDropped
	}
	return addr.MAC{}, t.Reason
}

// Arrival is the predicted path of a datagram on the receiving host. Fields after the first obstacle are empty.
type Arrival struct {
	Reason    forward.DropReason // why overlayd drops it
	Uplink    string             // why the TAP's bridge port cannot forward; "" if it can
	Container Container          // the destination
	Packet    FiveTuple          // the inner packet
	Filtered  bool               // the container's kernel drops it by rp_filter
	Listens   bool               // a socket accepts it, or the kernel answers pings
	Back      link.Way           // the container's route for the reply
	NoWayBack error
	Stack     Stack
}

// Arrive predicts the path of a datagram to an endpoint's container.
func (h *Host) Arrive(network, id string, from netip.Addr, datagram []byte, sealed bool) (*Arrival, error) {
	n, err := h.Network(network)
	switch {
	case err != nil:
		return nil, err
	case n.Sandbox == nil:
		return nil, fmt.Errorf("network %s has no containers", network)
	case len(datagram) <= header.VXLANLen+header.EthernetLen || !header.VXLAN(datagram).ValidVNI():
		return nil, errors.New("the datagram holds no VXLAN frame")
	}
	a := &Arrival{Reason: h.Tables.TryArrive(from, datagram, sealed, h.Port).Reason}
	if a.Reason != forward.NotDropped {
		return a, nil
	}
	a.Uplink, err = n.Sandbox.PortState(n.Device)
	if err != nil || a.Uplink != "" {
		return a, err
	}
	return a, h.Deliver(a, network, id, datagram[header.VXLANLen+header.EthernetLen:])
}

// Deliver extends a with the predicted path of an IP packet from the bridge to an endpoint's container.
func (h *Host) Deliver(a *Arrival, network, id string, packet []byte) error {
	p, err := ParsePacket(packet)
	if err != nil {
		return err
	}
	a.Packet = p
	_, ns, c, err := h.container(network, id)
	a.Container = c
	if err != nil || c.Lost != nil {
		return err
	}
	defer ns.Close()
	device := cmp.Or(c.Master, c.Inside.Interface)
	if !slices.ContainsFunc(c.Attached.Addresses, func(own netip.Prefix) bool { return own.Contains(p.Dst) }) {
		device = cmp.Or(deviceWith(ns, p.Dst), device) // such as its interface on Docker's bridge
	}
	if err := ns.Do(func() error { a.Stack = readStack(p.between(device, "")); a.Listens = a.Stack.listens(); return nil }); err != nil {
		return err
	}
	a.Back, a.NoWayBack = ns.WayTo(p.Dst, p.Src)
	a.Filtered, err = ns.Filters(device, p.Src, a.Back, a.NoWayBack)
	return err
}

// container inspects the container of an endpoint. The ID of a pod is its address.
// The caller closes the namespace, unless the container is lost.
func (h *Host) container(network, id string) (Network, *link.Namespace, Container, error) {
	n, err := h.Network(network)
	if err != nil {
		return n, nil, Container{}, err
	}
	all := h.Attachments(network)
	i := slices.IndexFunc(all, func(a attachment.Attached) bool { return a.ID == id })
	if a, err := netip.ParseAddr(id); i < 0 && err == nil {
		ns, c := n.pod(a)
		return n, ns, c, nil
	} else if i < 0 {
		return n, nil, Container{}, fmt.Errorf("endpoint %s is not attached to network %s on this host", id, network)
	}
	c := Container{Attached: all[i]}
	ns, err := link.OpenNamespace(c.NetNS)
	if err == nil {
		c.Inside, err = n.Sandbox.Look(ns, id)
		if err == nil {
			c.Port, err = n.Sandbox.PortState(link.HostEnd(id))
		}
		if err != nil {
			ns.Close()
		}
	}
	c.Lost = err
	return n, ns, c, nil
}
