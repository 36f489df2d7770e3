package facts

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// Snapshot is what the collectors know of one host at one time.
type Snapshot struct {
	Format int
	Node   string // the host's name
	Time   time.Time
	// Tested is when the probes began. It is zero in the quick snapshot for `overlayctl status`, which has no Inner namespaces.
	Tested  time.Time `json:",omitzero"`
	Skipped []string  `json:",omitempty"` // sentences about what could not be collected

	Host  Namespace
	Inner []*Namespace `json:",omitempty"` // those of containers, and those that bridge them
	// Containers is what Docker and Podman say. It is empty before 0.7.0.
	Containers Containers `json:",omitempty"`

	Tables hostfacts.State
	Flows  *Flows            `json:",omitempty"` // nil unless the conntrack table is nearly full
	SNAT   map[string]string `json:",omitempty"` // the output of iptables -S for the rules of PredictableSNAT, by Rule.String
	Files  fix.Files         `json:",omitempty"`
	// BridgeNetfilter is the value of net.bridge.bridge-nf-call-iptables. It is "" without the module br_netfilter.
	BridgeNetfilter string `json:",omitempty"`

	Remotes    map[netip.Addr]*Remote `json:",omitempty"` // hosts that the underlay should reach
	Tunnels    []TunnelTest           `json:",omitempty"`
	Paths      []Path                 `json:",omitempty"` // to the hosts that the user has named
	Diversions []Diversion            `json:",omitempty"`
	Matches    map[netip.Addr]Route   `json:",omitempty"` // the host's routes to the destinations of failing traffic
	OneWay     []OneWayFlow           `json:",omitempty"` // a sample
	Claims     *SwarmClaims           `json:",omitempty"` // nil unless the host is a Swarm node with an ingress network
	IPsec      []IPsecPolicy          `json:",omitempty"`
	Swarm      *Swarm                 `json:",omitempty"` // nil unless the host is a Swarm node behind a floating IP

	Evidence *Evidence `json:",omitempty"` // nil in a quick snapshot
	Watch    *Watch    `json:",omitempty"` // nil in a quick snapshot, without root, and before 0.6.0
	Daemon   *Daemon   `json:",omitempty"` // nil = it was not asked
}

// Skip records what could not be collected.
func (s *Snapshot) Skip(format string, args ...any) {
	s.Skipped = append(s.Skipped, fmt.Sprintf(format, args...))
}

// Namespaces returns the host's namespace and the inner ones.
func (s *Snapshot) Namespaces() []*Namespace { return append([]*Namespace{&s.Host}, s.Inner...) }

// ByInode returns the namespaces by their inode numbers.
func (s *Snapshot) ByInode() map[uint64]*Namespace {
	out := map[uint64]*Namespace{}
	for _, n := range s.Namespaces() {
		out[n.Inode] = n
	}
	delete(out, 0) // its file was not visible
	return out
}

// Flows counts a sample of the conntrack table.
type Flows struct {
	Total, Unanswered       int
	Sources, Targets, Ports map[string]int // only the large counts; a port is written as "UDP port 53"
}

// Remote is another host of the underlay.
type Remote struct {
	Route   route.Route
	NoRoute string     `json:",omitempty"` // the kernel's error
	Hop     netip.Addr // the gateway, or the host itself

	ByRule    bool     `json:",omitempty"` // a routing rule gives VXLAN another table than other packets to that host
	HopSilent bool     `json:",omitempty"` // Hop has a static neighbour entry, and does not answer ping
	Answers   bool     `json:",omitempty"` // the host has answered a probe
	Refused   []uint16 `json:",omitempty"` // the VXLAN ports for which it sends ICMP port unreachable
	Carries   Measured `json:",omitzero"`  // in Remotes, zero unless the path carries less than Route.MTU
}

// Measured is the size of a path.
type Measured struct {
	Size     int // the largest IP packet that passes, in bytes; 0 = nothing answers
	Method   string
	Reported bool // a router reports larger packets
}

// Or returns the narrower of two measurements of one path, or m if they agree. The narrowest evidence wins, because a hop may limit
// only some kinds of packets.
func (m Measured) Or(other Measured) Measured {
	if other.Size > 0 && (m.Size == 0 || other.Size < m.Size) {
		return other
	}
	return m
}

// Path is the path to a host that the user has named.
type Path struct {
	Name    string
	Address netip.Addr
	Remote
}

// TunnelTest is the result of pings through another program's VXLAN device.
type TunnelTest struct {
	Namespace uint64 // inode
	Link      int    // index of the device
	Remote    netip.Addr
	Pinged    []netip.Addr // behind Remote
	Answered  bool
}

// Diversion is a route of the host's main table to containers that a routing rule overrides.
type Diversion struct {
	Route    Route
	Link     int // the device that packets take instead
	Table    int
	Priority int // the priority of the first rule for that table
}

// IPsecPolicy is a policy without a mark that stops packets: it blocks them, or demands encryption while the host has no
// security association.
type IPsecPolicy struct {
	Outgoing bool
	Src, Dst netip.Prefix // invalid = any
	Port     uint16       // UDP destination; 0 = any
}

// Swarm is a Swarm node whose advertised address belongs to a router. Its peers are those from the same pool of floating IPs.
type Swarm struct {
	Floating, Private netip.Addr
	Port              uint16       // the UDP port of VXLAN
	Near              []netip.Addr // peers that are one router away
	Silent            []netip.Addr // peers that do not answer
}

// SwarmClaims compares the nodes that a Swarm lists with those that Docker's gossip has on this host. It leaves out this host.
type SwarmClaims struct {
	Nodes  []SwarmNode  // those that are ready; a worker knows only the managers
	Peers  []netip.Addr // the addresses that nodes advertise in gossip
	Silent []netip.Addr // the addresses in Nodes and Peers that do not answer on the port of gossip
}

// SwarmNode is a node with the address at which the Swarm sees it.
type SwarmNode struct {
	Name    string
	Address netip.Addr
}

// OneWayFlow is a conntrack entry for UDP that has just had a packet, and never a reply.
type OneWayFlow struct {
	Client, Service netip.AddrPort
	Actual          netip.AddrPort // Service after DNAT
}
