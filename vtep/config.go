package vtep

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/supervise/watchdog"
	"github.com/overlayd/overlayd/vtep/internal/attachment"
	"github.com/overlayd/overlayd/vtep/internal/egress"
)

// Config configures a VTEP. New validates it.
type Config struct {
	Underlay Underlay
	Networks []Network
	Disable  []string // features to turn off; see FeatureNames
	Queues   int      // number of workers, each with its own TAP queues and sockets; 0 = based on the CPU count
	// BusyPoll is how long an idle worker polls before it sleeps, when more traffic is likely. The maximum is 10 ms; 0
	// = no polling.
	BusyPoll time.Duration
	// FloodRate is the default Network.FloodRate for networks with a sandbox; 0 = 1000.
	FloodRate int
	// PathsFile persists path MTUs across restarts. Its directory must exist. If empty, paths start with the route MTU.
	PathsFile string
	// BridgesFile remembers the bridges into which others have put the TAPs, so that the next VTEP reports a lost one. It may be empty.
	BridgesFile string
	// Store keeps descriptors and receiving keys across a restart, and Watchdog probes the workers and the lock. Only the daemon sets them.
	Store    *fdstore.Store
	Watchdog *watchdog.Watchdog
	// Rules writes the host's rules and routes. Only the daemon sets it, and then runs and closes it. nil = the VTEP has its own.
	Rules *ruleset.Applier
	// Scope limits the interfaces by which datagrams leave; nil = any. Only the daemon sets it. See SetScope.
	Scope *route.Scope
	// Connections carry datagrams between nodes and hubs where UDP does not pass; nil = there are none. See SetHubs.
	Connections Connections `json:"-"`
	// Transient is for a VTEP that leaves nothing behind and does not disturb a daemon on the same host, which needs another port. It
	// writes no rules, routes or sysctls of the host, so it has no gateway interfaces and no routed networks. Its sandboxes have no
	// names, and end with the process. After a crash, call RemoveTransient.
	Transient bool
	// SharingChanged is called when another program's VXLAN device on the port has come or gone. It must not block, and may be nil.
	SharingChanged func()       `json:"-"`
	Log            *slog.Logger // nil = slog.Default()
}

// Underlay configures the transport between hosts.
type Underlay struct {
	Port      uint16         // UDP port of VXLAN, here and at the peers; 0 = 4789
	Addresses []netip.Addr   // local addresses, in order of preference; empty = the sources of the routes to the peers
	TTL       int            // TTL or hop limit of datagrams; 0 = 64
	Checksum  ChecksumPolicy // of the outer UDP header
}

// ChecksumPolicy controls the outer UDP checksum of outgoing datagrams. Incoming datagrams are accepted with a correct
// or a zero checksum (RFC 7348, section 5).
type ChecksumPolicy uint8

const (
	ChecksumAuto ChecksumPolicy = iota // on: receive offload needs it
	ChecksumOn
	ChecksumOff // IPv4 only; over IPv6 it is the same as ChecksumAuto
)

// Network is one VNI on this host. By default its TAP is a host interface with its own addresses. With Sandbox, the TAP
// is the uplink of a container bridge in a separate network namespace.
type Network struct {
	Name        string
	VNI         addr.VNI
	Device      string         // name of the TAP; optional in a sandbox
	Addresses   []netip.Prefix // given to the TAP; none in a sandbox
	Bridge      string         // of the host, which the TAP joins whenever that exists; not with Addresses or Sandbox
	Peers       []netip.Addr   // member VTEPs; BUM frames go to each
	Learning    bool           // learn MAC to VTEP from received frames
	AllowNested bool           // let VXLAN inside VXLAN pass
	// Sealed encrypts and authenticates datagrams between hosts. It is fixed for the life of the network. There is no
	// plaintext fallback: frames for a peer without a key are dropped, and so are all unencrypted datagrams. See
	// OnKeysWanted.
	Sealed   bool
	MTU      mtu.OverlayMTU // 0 = derived from the path MTUs
	MSS      mtu.MSS        // upper limit for TCP; 0 = derived from each path MTU
	Mappings []addr.Mapping // static entries; learning and ageing do not affect them

	Sandbox bool // the TAP lives in a network namespace of its own, on a bridge for containers
	// Isolate drops a frame unless its source MAC and IP are registered at the VTEP that sent it, or on this host for a
	// frame from the TAP: see Mappings and Attachment. The bridge of a sandbox then knows only the attached stations.
	Isolate bool
	// Subnets are the container subnets. A router may not forward packets with a source in them; see addr.Permit.
	Subnets []netip.Prefix
	// Gateways are anycast addresses of the sandbox's bridge, identical on every host. They are the next hops of the
	// containers' default routes. At most one per family.
	Gateways []netip.Addr
	// FloodRate limits the broadcast, unknown unicast and multicast frames per second that are replicated from the TAP;
	// 0 = 1000 in a sandbox and no limit otherwise.
	FloodRate int
	// FloodBurst is the burst size for FloodRate; 0 = twice FloodRate.
	FloodBurst int

	// Userspace keeps the network off the fast path.
	Userspace bool
}

// Attachment describes how to connect a container to a network with a sandbox.
type Attachment struct {
	ID        string         // endpoint ID, stable across restarts; up to 64 letters, digits, - or _
	Name      string         // display name
	NetNS     string         // network namespace of the container: a name in /run/netns, or a path
	Interface string         // interface name in the container; "" = the first free ethN
	MAC       addr.MAC       // of that interface
	Addresses []netip.Prefix // of that interface
	Gateways  []netip.Addr   // next hops of default routes, at most one per family; must be on-link for Addresses
	Permit    addr.Permit    // what the container may do besides using Addresses
	// Handover lets a container runtime, such as the Docker engine, configure the interface. The interface is created
	// in the host's namespace under the name Interface. The runtime moves it into NetNS, which need not exist yet. The
	// VTEP then manages only its MTU. If Interface is empty, the interface handed over earlier is adopted and must
	// still exist.
	Handover bool
	// Router marks the gateway interface, through which the host routes between its containers and external networks.
	// NetNS and Interface are implied, and Gateways is empty.
	Router   bool
	Metadata bool // with Router: containers may reach the cloud metadata service, which sees them as the host
	HostOnly bool // with Router: the interface serves only the host's own connections, and the host routes nothing
	// Published lists the container's published ports. A port in use is skipped and reported in Attached.Problem.
	Published []Published
	// PortsHeld means that the container runtime binds the published ports itself, as Podman does. The VTEP then does
	// not reserve them.
	PortsHeld bool
}

// Published is a port of this host that DNAT forwards to a container: Port at Address of the host, to ToPort of the container. An
// invalid Address means all. The protocol is TCP unless UDP or SCTP is set. Ranged marks a port of a range, for listings.
//
// Fields and methods: go doc vtep/internal/egress.Port
type Published = egress.Port

// Attached is the current state of an attachment.
//
// Fields and methods: go doc vtep/internal/attachment.Attached
type Attached = attachment.Attached
