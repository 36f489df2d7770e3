package facts

import (
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/starvation"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Daemon is what overlayd knows of its host.
type Daemon struct {
	Port      uint16 // the UDP port of VXLAN
	Addresses []netip.Addr
	Features  []vtep.Feature
	Networks  []DaemonNetwork
	Peers     []vtep.PeerStatus
	Paths     []vtep.PathStatus
	Drops     []Drop
	Clamped   []string `json:",omitempty"` // the bridges whose MSS it clamps
	// Protected is the path MTU within which `overlayctl docker protect` keeps Docker's networks; 0 = it is off.
	Protected int                 `json:",omitempty"`
	Nodes     map[netip.Addr]Node // the other cluster nodes, by peer address
	InCluster bool                `json:",omitempty"`
	// OnLink has the addresses that are reached without a router, for peers with several addresses.
	OnLink map[netip.Addr]bool `json:",omitempty"`
	// Outside has the unreachable peers whose routes all leave the allowed underlay.
	Outside map[netip.Addr]Cause `json:",omitempty"`
	// NAT is the address of a NAT router through which a manager cannot reach this host.
	NAT netip.Addr `json:",omitzero"`
	// Filtered is an address of this host from which it calls a manager, and to which that manager cannot connect.
	Filtered netip.Addr `json:",omitzero"`
	// Policed has the inodes of the network namespaces for which a network policy is declared.
	Policed []uint64 `json:",omitempty"`
	// PolicySubnets has the subnets of the networks in which a policy may deny a connection.
	PolicySubnets []netip.Prefix `json:",omitempty"`
	// Problems are what the daemon's parts report about themselves, such as the control plane.
	Problems []*overlaydv1.Finding `json:",omitempty"`

	Events    []Event    `json:",omitempty"` // oldest first
	Resolvers []Resolver `json:",omitempty"`
	Pools     []Pool     `json:",omitempty"`
	// CPU says whether the workers lack CPU time.
	CPU starvation.State `json:",omitzero"`
	// SharedNames leaves out the names whose containers on this host certainly have no local data. It is empty in a quick snapshot.
	SharedNames []SharedName `json:",omitempty"`
}

// Cause is a problem and its fix. Its texts may contain the placeholders of package merge.
type Cause struct{ Problem, Remedy string }

// DaemonNetwork is one of overlayd's networks.
type DaemonNetwork struct {
	Name               string
	MTU                mtu.OverlayMTU
	MTUDerived, Sealed bool
	Problem            string `json:",omitempty"`
}

// Drop counts the frames that overlayd has dropped for one reason on one network.
type Drop struct {
	Network, Reason, Help string
	Count                 uint64
	Last                  time.Time
	Samples               []DropSample `json:",omitempty"` // oldest first
}

// DropSample is one dropped frame, without its payload.
type DropSample struct {
	Time   time.Time
	Egress bool
	Peer   netip.Addr
	// Source and Destination are invalid unless the frame is IP or ARP.
	Source, Destination netip.Addr `json:",omitzero"`
}

func newDropSample(s vtep.DropSample) DropSample {
	out, frame := DropSample{Time: s.Time, Egress: s.Egress, Peer: s.Peer}, s.Data
	if s.Outer {
		frame = frame[min(len(frame), header.VXLANLen):]
	}
	if len(frame) < header.EthernetLen {
		return out
	}
	switch kind, packet := header.Ethernet(frame).EtherType(), frame[header.EthernetLen:]; {
	case kind == header.EtherTypeIPv4 && len(packet) >= header.IPv4MinLen:
		out.Source, out.Destination = header.IPv4(packet).Src(), header.IPv4(packet).Dst()
	case kind == header.EtherTypeIPv6 && len(packet) >= header.IPv6Len:
		out.Source, out.Destination = header.IPv6(packet).Src(), header.IPv6(packet).Dst()
	case kind == header.EtherTypeARP && len(packet) >= header.ARPLen:
		out.Source, out.Destination = header.ARP(packet).SenderIP(), header.ARP(packet).TargetIP()
	}
	return out
}

// Node is another node of the cluster.
type Node struct {
	Name        string
	Alive, Down bool // gossip state; both false if not known yet
	// OtherPort is the VXLAN port with which it joined, if this host joined with another one.
	OtherPort               uint16
	ControlPort, GossipPort uint16
	// Needed says that one of both nodes is a manager, or that they share an encrypted network. They then use the control port.
	Needed  bool
	Contact Contact
	// Leads says that the managers follow it, although it does not answer this host.
	Leads bool `json:",omitempty"`
}

// Contact is the strongest sign of life from a node.
type Contact int

// The values of Contact, from strong to weak. They are part of the file format.
const (
	NotContacted Contact = iota
	Answers              // its daemon answers a request
	Hangs                // its control port is open
	Refuses              // its control port is closed
	Pings
	Silent
)

// SetVTEP copies the state of a VTEP, except for the contents of packets.
func (d *Daemon) SetVTEP(status vtep.Status, networks []vtep.NetworkStatus, drops []vtep.DropCount, samples []vtep.DropSample) {
	d.Port, d.Addresses, d.Features = status.Port, status.Addresses, status.Features
	for i := range networks {
		n := &networks[i]
		d.Networks = append(d.Networks, DaemonNetwork{n.Name, n.MTU, n.MTUDerived, n.Sealed, n.Problem})
	}
	sampled := map[vtep.DropCount][]DropSample{}
	for _, s := range samples {
		key := vtep.DropCount{Network: s.Network, Reason: s.Reason}
		sampled[key] = append(sampled[key], newDropSample(s))
	}
	for _, c := range drops {
		if c.Count > 0 {
			key := vtep.DropCount{Network: c.Network, Reason: c.Reason}
			d.Drops = append(d.Drops, Drop{c.Network, c.Reason.String(), c.Reason.Help(), c.Count, c.Last, sampled[key]})
		}
	}
}

// Probed returns what the daemon's path probes have measured, by the remote address.
func Probed(paths []vtep.PathStatus) map[netip.Addr]Measured {
	out := map[netip.Addr]Measured{}
	for _, p := range paths {
		for _, c := range p.Candidates {
			if p.Settled && c.Chosen && c.State == pathmtu.StateReachable.String() {
				out[c.Remote] = Measured{Size: int(c.PathMTU), Method: "overlayd's path probes", Reported: !c.Untold}
			}
		}
	}
	return out
}

// SetRoutes fills OnLink and Outside for the Paths that need them. Either function may be nil.
func (d *Daemon) SetRoutes(onLink func(netip.Addr) bool, outside func(peer []netip.Addr) (problem, fix string)) {
	d.OnLink, d.Outside = map[netip.Addr]bool{}, map[netip.Addr]Cause{}
	for _, p := range d.Paths {
		var addresses []netip.Addr
		reachable, failing := false, false
		for _, c := range p.Candidates {
			if !c.Relay.IsValid() && !p.BehindNAT() {
				addresses = append(addresses, c.Remote)
			}
			if c.State == pathmtu.StateReachable.String() {
				reachable = true
			} else {
				failing = true
			}
		}
		if onLink != nil && failing && len(addresses) > 1 {
			for _, a := range addresses {
				d.OnLink[a] = onLink(a)
			}
		}
		if outside != nil && failing && !reachable && len(addresses) > 0 {
			if problem, fix := outside(addresses); problem != "" {
				d.Outside[p.Peer] = Cause{problem, fix}
			}
		}
	}
}
