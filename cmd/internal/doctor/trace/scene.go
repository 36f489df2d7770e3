package trace

import (
	"bytes"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	routes "github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// scene is the state of the kernel around the place where a packet was last seen. A namespace that has gone leaves it empty.
type scene struct {
	place   *Place
	what    string // names the packet, such as "the reply"
	role    role
	packet  packet
	flow    Flow              // as the kernel handles it here: the outer one in a tunnel
	seen    *sighting         // nil = it was not seen in this place
	drop    *kerneldrops.Drop // nil = the kernel reported none
	failed  error             // the error of the socket that sends it
	traced  bool              // the kernel's drops were read
	via     *device           // the VXLAN device that has encapsulated it, if it was not seen since
	tunnels []*device         // the watched VXLAN devices that have its VNI

	stack  *stackScene
	bridge *bridgeScene
	tunnel *tunnelScene
}

// stackScene is what the IP stack does with the packet.
type stackScene struct {
	in      *device // nil = it starts here
	after   Flow    // after DNAT
	route   route
	way     *RouteChoice // the reason for route; nil = it is local, or not known
	noRoute error
	noRA    cause.Args // the result of IgnoresRA
	rules   firewall.Result
	dnat    *firewall.Rule // nil = none is known

	forwards         bool
	forwardsGlobally bool    // forwarding is on for the namespace, so only the device can have it off
	rpFilter         bool    // the reverse path filter would drop it
	back             *device // the device of the route to the source; nil = none
	tableFull        bool    // the conntrack table is full
	ipsec            bool    // a policy covers it
	unresolved       bool    // the next hop has no usable neighbour entry

	listens   bool
	listeners []holders.Listener
	// otherProtocol says that a program listens on the port for TCP where the packet is UDP, or the reverse.
	otherProtocol bool
	connected     bool            // a UDP socket has the port, and takes only the datagrams of its peer
	vxlans        []vxlans.Device // the VXLAN devices whose sockets are in this namespace
}

// bridgeScene is what a bridge does with the frame.
type bridgeScene struct {
	device   *device
	in       *device // the input port; nil = the bridge itself sends the frame
	out      *device // the output port; nil = the FDB has none
	hairpin  bool    // the input port is in hairpin mode
	isolated bool    // both ports are isolated
	rules    firewall.Result
}

// tunnelScene is what a VXLAN device does with the frame.
type tunnelScene struct {
	device  *device
	remotes []netip.Addr
	vteps   []string // the remotes of all its FDB entries
	proxied bool     // the device has a neighbour entry from which it answers the request
}

// The functions below act in the namespace of the calling thread.

// route is the kernel's answer to a route lookup.
type route struct {
	routes.Reply
	local           bool
	out             *device
	source, gateway netip.Addr
}

// lookUp asks for the route of a flow that comes in by a device, or that starts here.
func lookUp(f Flow, in *device, mark uint32) (route, error) { return askRoute(f, in, mark, 0) }

// askRoute is lookUp with more flags of RTM_GETROUTE.
func askRoute(f Flow, in *device, mark, flags uint32) (route, error) {
	q := routes.Query{Dst: f.Dst.Addr(), Mark: mark, Flags: flags}
	if q.Dst.Is4() { // IPv6 always reports the table
		q.Flags |= unix.RTM_F_LOOKUP_TABLE
	}
	if src := f.Src.Addr(); !src.IsUnspecified() {
		q.Src = src
	}
	if in != nil {
		q.In = in.Index
	}
	if f.Protocol == header.ProtoTCP || f.Protocol == header.ProtoUDP {
		q.Protocol, q.SrcPort, q.DstPort = f.Protocol, f.Src.Port(), f.Dst.Port()
	}
	var c rtnl.Conn
	defer c.Close()
	r, err := routes.Ask(&c, q)
	if err != nil {
		return route{}, err
	}
	switch r.Type {
	case unix.RTN_UNREACHABLE:
		return route{}, unix.EHOSTUNREACH
	case unix.RTN_PROHIBIT:
		return route{}, unix.EACCES
	case unix.RTN_BLACKHOLE:
		return route{}, unix.EINVAL
	}
	return route{Reply: r, local: r.Type == unix.RTN_LOCAL, source: r.Src.Unmap(), gateway: r.Router().Unmap()}, nil
}

func nameOf(d *device) string {
	if d == nil {
		return ""
	}
	return d.Name
}

// filtered returns the packet as a firewall sees it, without its devices.
func (s *scene) filtered() firewall.Packet {
	f := s.flow
	p := firewall.Packet{Src: f.Src.Addr(), Dst: f.Dst.Addr(), Protocol: f.Protocol, SrcPort: f.Src.Port(), DstPort: f.Dst.Port()}
	if s.packet.outer.valid() {
		p.Payload = string(be.AppendUint32([]byte{8, 0, 0, 0}, s.packet.vni<<8))
	} else if s.role != request {
		p.State, p.Reply = firewall.Established, s.role == reply
	}
	const translatedDestination = 0x20 // IPS_DST_NAT
	p.DNAT = s.drop != nil && s.drop.ConnStatus&translatedDestination != 0
	return p
}

// neighbor returns the entry for an address, or nil.
func neighbor(d *device, a netip.Addr) *netlink.Neigh {
	all, _ := nldump.Neighbors(d.Index, nl.GetIPFamily(a.AsSlice())) // the device may be gone
	if i := slices.IndexFunc(all, func(n netlink.Neigh) bool { return scan.Address(n.IP) == a }); i >= 0 {
		return &all[i]
	}
	return nil
}

func (s *scene) readBridge(bridge, in *device) {
	b := &bridgeScene{device: bridge, in: in}
	s.bridge = b
	entries, _ := nldump.Neighbors(0, unix.AF_BRIDGE) // fails without the bridge module
	for _, n := range entries {
		if bytes.Equal(n.HardwareAddr, s.packet.dstMAC[:]) && n.MasterIndex == bridge.Index && n.LinkIndex != bridge.Index {
			b.out = s.place.devices[n.LinkIndex]
		}
	}
	flags := func(d *device) (f netlink.Protinfo) {
		if d != nil {
			port := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: d.Index}}
			f, _ = nldump.Retry(func() (netlink.Protinfo, error) { return netlink.LinkGetProtinfo(port) }) // the port may be gone
		}
		return f
	}
	b.hairpin, b.isolated = flags(in).Hairpin, flags(in).Isolated && flags(b.out).Isolated
	calls := "net/bridge/bridge-nf-call-ip6tables"
	if s.flow.Dst.Addr().Is4() {
		calls = "net/bridge/bridge-nf-call-iptables"
	}
	if rules, err := firewall.Read(firewall.Filtering); err == nil && s.flow.Protocol != protoNeighbor && sysctl.Int(calls) != 0 {
		p := s.filtered()
		p.In, p.Out = bridge.Name, bridge.Name
		b.rules = rules.Through(p, firewall.Prerouting, firewall.Forward, firewall.Postrouting)
	}
}

func (s *scene) readTunnel(d *device) {
	t := &tunnelScene{device: d}
	s.tunnel = t
	remotes := map[string][]netip.Addr{}                    // by MAC address
	entries, _ := nldump.Neighbors(d.Index, unix.AF_BRIDGE) // fails without the bridge module
	for _, n := range entries {
		if n.IP == nil {
			continue
		}
		mac := n.HardwareAddr.String()
		remotes[mac] = append(remotes[mac], scan.Address(n.IP))
		if !slices.Contains(t.vteps, n.IP.String()) {
			t.vteps = append(t.vteps, n.IP.String())
		}
	}
	t.remotes = remotes[s.packet.dstMAC.String()]
	if t.remotes == nil {
		t.remotes = remotes[addr.MAC{}.String()] // the zero address is the default entry
	}
	n := neighbor(d, s.packet.Dst.Addr())
	t.proxied = n != nil && len(n.HardwareAddr) > 0
}
