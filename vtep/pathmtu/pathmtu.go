package pathmtu

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// ErrTooLarge is the error, possibly wrapped, that Config.Send returns for a datagram above the device MTU.
// unix.EMSGSIZE is equivalent.
var ErrTooLarge = errors.New("datagram exceeds the device MTU")

// ErrForbidden is the error, possibly wrapped, that Config.Route returns for a route that the host must not use.
var ErrForbidden = errors.New("the route is not allowed")

// Config holds the callbacks of a Prober. Only Run calls them, one at a time and without holding a lock.
type Config struct {
	// Send sends a UDP datagram between the VXLAN ports of local and remote. It must set DF, ignore the kernel's cached
	// path MTU, and never fragment. It must not block or retain the payload.
	Send func(local, remote netip.Addr, payload []byte) error
	// SendFrom replaces Send if it is set, and turns on the measurement of loss. source is the number of a source port, modulo
	// SourcePorts, which is a power of two up to 32.
	SendFrom    func(source int, local, remote netip.Addr, payload []byte) error
	SourcePorts int
	// SendZeroChecksum is Send without a UDP checksum, for IPv6; nil = Choice.ZeroChecksum is never set.
	SendZeroChecksum func(local, remote netip.Addr, payload []byte) error
	// SendSymmetric is Send from the VXLAN port itself, to any port. Port is the VXLAN port. If SendSymmetric is set and there are keys,
	// the host reassembles split datagrams, and finds paths through NAT and through relays.
	SendSymmetric func(local netip.Addr, remote netip.AddrPort, payload []byte) error
	Port          uint16
	// SendTLS is Send on the TLS connection between this host and a node, of which one is a hub. If it is set, such a connection is the
	// last resort. It takes effect only with SendSymmetric.
	SendTLS func(node netip.Addr, payload []byte) error
	// Route looks up the route to remote. An error means that remote is currently unreachable.
	Route func(remote netip.Addr) (Route, error)
	// Traffic returns how many frames were sent to the peer so far. Probes do not count, and flooded frames should not.
	Traffic func(peer netip.Addr) uint64
	// Received returns a number that changes when such frames come from the peer. nil = none do.
	Received func(peer netip.Addr) uint64
	// Changed is called with every new choice for a peer, including the first. It is not called when a peer is removed.
	Changed func(Choice)
	// Batches reports whether this host takes batches of small unencrypted frames now. Its probes then say so. nil = never.
	Batches func() bool
	// Invited is called with the flow for which a peer has called Prober.Invite, or Prober.Withdraw if trains is false.
	// It may be nil.
	//
	// Deprecated: see Prober.Invite.
	Invited func(flow uint64, trains bool)
	// Rekeyed is called with the index of an encryption key that a peer does not know; see Prober.Rekey. It may be nil.
	Rekeyed func(index uint32)
	// Replayed is called with the arguments of a peer's Prober.Replayed. It may be nil.
	Replayed func(index, seen uint32)
	// Keyless is called with a peer that has called Prober.Keyless. It may be nil.
	Keyless func(peer netip.Addr)
	Log     *slog.Logger     // nil = slog.Default
	Now     func() time.Time // nil = time.Now
}

// validate checks a Config and fills in defaults.
func (c *Config) validate() error {
	for name, missing := range map[string]bool{
		"Send": c.Send == nil && c.SendFrom == nil, "Route": c.Route == nil, "Traffic": c.Traffic == nil, "Changed": c.Changed == nil,
	} {
		if missing {
			return fmt.Errorf("path prober: Config.%s is nil: give it a function", name)
		}
	}
	c.Log = cmp.Or(c.Log, slog.Default())
	if c.Received == nil {
		c.Received = func(netip.Addr) uint64 { return 0 }
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return nil
}

// Route is the host's route to an address.
type Route struct {
	Local  netip.Addr // source address
	Device string     // name of the interface
	MTU    mtu.UnderlayMTU
}

// Peer is a remote VTEP.
type Peer struct {
	Address    netip.Addr   // identifies the peer
	Candidates []netip.Addr // addresses in order of preference; Address is appended if missing
	Node       bool         // it is a node of this host's cluster, which relays and hubs serve
	// Outside is where a node behind NAT answered before a restart. It counts for a new peer only, and has to answer like any observed one.
	Outside netip.AddrPort
}

// Learned is the source of a path MTU.
type Learned uint8

// The sources of a path MTU.
const (
	LearnedRoute Learned = iota // the route MTU; no probe was answered
	LearnedProbe                // proven by acknowledged probes
)

func (l Learned) String() string {
	if l == LearnedProbe {
		return "probe"
	}
	return "route"
}

// Origin is the source of a candidate address.
type Origin uint8

// The sources of a candidate address.
const (
	OriginStated   Origin = iota // configured in Peer.Candidates
	OriginObserved               // an authenticated probe of the peer came from it, to this host or to a hub
	OriginRelay                  // it is the address of a relay
	OriginTLS                    // it is the TLS connection between a node and a hub
)

func (o Origin) String() string {
	switch o {
	case OriginObserved:
		return "observed"
	case OriginRelay:
		return "relay"
	case OriginTLS:
		return "tls"
	}
	return "stated"
}

// State is the reachability of a candidate.
type State uint8

// The states of a candidate.
const (
	StateUnanswered State = iota // it has never acknowledged a probe
	StateReachable
	StateLost    // it has stopped acknowledging probes
	StateNoRoute // the host has no route to it
)

func (s State) String() string {
	names := [...]string{StateUnanswered: "unanswered", StateReachable: "reachable", StateLost: "lost", StateNoRoute: "no route"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("State(%d)", uint8(s))
}

// Choice is the selected path to a peer.
type Choice struct {
	Peer     netip.Addr // identifies the peer
	Remote   netip.Addr // destination address
	Local    netip.Addr // source address; invalid without a route
	Device   string     // the interface
	Underlay mtu.UnderlayMTU
	Path     mtu.PathMTU // 0 if there was no route so far
	Settled  bool        // the search has ended: Path is exact, or the peer does not answer
	Learned  Learned
	State    State        // of Remote
	Accept   []netip.Addr // source addresses to accept from this peer; read-only
	// ZeroChecksum says that Remote is an IPv6 address which acknowledges probes without a UDP checksum.
	ZeroChecksum bool
	DeadPorts    uint32 // a bit for each source port whose packets do not arrive
	// Batches says that this host and the peer both take batches of small unencrypted frames, and that Remote answers.
	Batches bool

	// Port is the destination port if datagrams have to leave from the VXLAN port, because one end is behind NAT; otherwise it is 0.
	Port  uint16
	Relay netip.Addr // identifies the relay, which is at Remote; invalid = the path is direct
	// AcceptPorts has the sources of a peer behind NAT, which Accept leaves out; read-only.
	AcceptPorts []netip.AddrPort
	Splits      bool // the peer reassembles split datagrams, or is a node that has not had the time to say so
	// TLS says that datagrams take the TLS connection to the relay, or else to the peer. The addresses and sizes are then those of the
	// UDP path that it stands in for. Without one, Local is invalid, and Remote may be unspecified.
	TLS bool
}

// PeerStatus describes a peer.
type PeerStatus struct {
	Choice
	Since      time.Time // when Remote was chosen
	LearnedAt  time.Time // when Path was discovered or last confirmed
	BlackHoles uint64    // how often a confirmed path MTU has shrunk
	Moves      uint64    // how often another candidate was chosen after the first
	Candidates []CandidateStatus
	Tests      []TestResult // of the last Test; nil if there was none
	Loss       Loss
	Heard      time.Time // when the last message of its prober came; zero = never
	Busy       bool      // frames went to it in the last few seconds
	Why        string    // why the path is relayed or takes TLS, or how it passes NAT; "" for other paths
}

// CandidateStatus describes one address of a peer.
type CandidateStatus struct {
	Remote  netip.Addr
	Local   netip.Addr // invalid without a route
	Device  string
	Origin  Origin
	State   State
	Chosen  bool
	RTT     time.Duration // minimum of the recent samples; 0 = unknown
	Path    mtu.PathMTU
	Settled bool
	SeenAs  netip.Addr // source of this host's probes as the peer sees it; invalid = unknown
	Untold  bool       // its path is narrower than the route, and no ICMP error says so
	Why     string     // why it is not chosen, or its problem if it is; may be empty
	Asked   int        // probes of confirmed sizes in the last minute
	Lost    int        // unacknowledged probes among them
	Port    uint16     // of a peer behind NAT; otherwise 0
	Relay   netip.Addr // as in Choice
}

// Ignore is the reason why a message was ignored.
type Ignore uint8

// Reasons to ignore probes and acknowledgements.
const (
	IgnoreMalformed   Ignore = iota // truncated or invalid
	IgnoreUnknownKey                // authenticated with an unknown key
	IgnoreBadTag                    // authentication failed
	IgnoreStranger                  // from an address that belongs to no peer
	IgnoreStale                     // acknowledges no outstanding probe: late, duplicate or forged
	IgnoreWrongSource               // acknowledgement from an address that was not probed
	IgnoreWrongSize                 // acknowledgement with the wrong size
	IgnoreWrongNode                 // acknowledgement from the wrong node
	IgnoreObserved                  // probe from a new address that exceeds the limit or belongs to another peer
	NumIgnores
)

func (i Ignore) String() string {
	names := [NumIgnores]string{
		IgnoreMalformed: "malformed", IgnoreUnknownKey: "unknown key", IgnoreBadTag: "bad tag", IgnoreStranger: "stranger",
		IgnoreStale: "stale", IgnoreWrongSource: "wrong source", IgnoreWrongSize: "wrong size", IgnoreWrongNode: "wrong node",
		IgnoreObserved: "observed address refused",
	}
	if i < NumIgnores {
		return names[i]
	}
	return fmt.Sprintf("Ignore(%d)", uint8(i))
}

// HintIgnore is the reason why an ICMP error was ignored.
type HintIgnore uint8

// Reasons to ignore ICMP errors.
const (
	HintNoQuote    HintIgnore = iota // it quotes no packet of this host
	HintAbsurd                       // its MTU is below the search range, or not below the current one
	HintUnknown                      // its destination is not a peer
	HintUnanswered                   // the peer answers no probes, so the MTU cannot be verified
	HintLimited                      // rate-limited
	NumHintIgnores
)

func (h HintIgnore) String() string {
	names := [NumHintIgnores]string{
		HintNoQuote: "no quote", HintAbsurd: "absurd MTU", HintUnknown: "unknown peer", HintUnanswered: "unanswered",
		HintLimited: "limited",
	}
	if h < NumHintIgnores {
		return names[h]
	}
	return fmt.Sprintf("HintIgnore(%d)", uint8(h))
}

// Counters holds the totals since New.
type Counters struct {
	ProbesSent    uint64
	ProbesAcked   uint64
	ProbesLost    uint64 // not acknowledged in time
	AcksSent      uint64
	AcksLimited   uint64 // suppressed by the rate limit
	BytesSent     uint64 // of probes and acknowledgements, with their IP headers
	SendErrors    uint64 // failed sends, except for oversized probes
	BlackHoles    uint64
	Moves         uint64
	HintsAccepted uint64
	QueueLosses   uint64 // datagrams and hints dropped because the queue was full
	Ignored       [NumIgnores]uint64
	HintsIgnored  [NumHintIgnores]uint64
}
