package merge

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

// The kinds of symptoms. They travel between nodes, so their values do not change.
const (
	Local        = "local"       // a rule, a route or a device of the observer stops VXLAN
	NAT          = "nat"         // the peer is behind NAT that forwards nothing to it
	Stopped      = "stopped"     // the peer's host answers, and its daemon does not
	Hung         = "hung"        // its control port is open, but answers do not come in time
	Filtered     = "filtered"    // only ping works
	Unreachable  = "unreachable" // nothing works
	OtherPort    = "other_port"
	Closed       = "closed" // the VXLAN port alone
	LocalLoss    = "local_loss"
	Loss         = "loss"
	Eaten        = "eaten" // only datagrams with a VXLAN header are lost
	DeadPath     = "dead_path"
	LocalControl = "local_control"
	Control      = "control"
	Gossip       = "gossip"
	Other        = "other"
	LocalTLS     = "local_tls" // a rule of the observer stops VXLAN, so a TLS connection carries it
	TLS          = "tls"
	Relayed      = "relayed"
	Detour       = "detour"
	LocalSize    = "local_size"
	BlackHole    = "black_hole"
	Narrow       = "narrow"
	NarrowBack   = "narrow_back"
)

// blame selects which node of a pair a finding is attributed to.
type blame int

const (
	observer       blame = iota
	peer                 // always
	ratherObserver       // the node common to most pairs; the observer wins a tie
	ratherPeer
)

type kind struct {
	name    string
	blame   blame
	cutsOff bool
	control bool // it can break the control plane
	narrows bool // it lowers the MTU of networks
	varies  bool // its text contains a number that differs between the pairs of one cause
}

// kinds is in the order of cause and effect.
var kinds = []kind{
	{name: Local, blame: observer, cutsOff: true, control: true},
	{name: NAT, blame: peer, cutsOff: true, control: true},
	{name: Stopped, blame: peer, control: true},
	{name: Hung, blame: peer, control: true},
	{name: Filtered, blame: ratherPeer, cutsOff: true, control: true},
	{name: Unreachable, blame: ratherPeer, cutsOff: true, control: true},
	{name: OtherPort, blame: ratherPeer, cutsOff: true},
	{name: Closed, blame: ratherPeer, cutsOff: true},
	{name: LocalLoss, blame: observer, control: true, varies: true},
	{name: Loss, blame: ratherObserver, control: true, varies: true},
	{name: Eaten, blame: ratherObserver, cutsOff: true},
	{name: DeadPath, blame: ratherObserver, control: true, varies: true},
	{name: LocalControl, blame: observer, control: true},
	{name: Control, blame: ratherPeer, control: true},
	{name: Gossip, blame: ratherPeer, control: true},
	{name: Other, blame: observer},
	{name: LocalTLS, blame: observer},
	{name: TLS, blame: ratherPeer},
	{name: Relayed, blame: ratherPeer},
	{name: Detour, blame: ratherObserver},
	{name: LocalSize, blame: observer, narrows: true},
	{name: BlackHole, blame: ratherObserver, narrows: true},
	{name: Narrow, blame: ratherObserver, narrows: true},
	{name: NarrowBack, blame: observer},
}

// rank returns the index in kinds. A kind of a newer release counts as Other.
func rank(name string) int {
	if i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == name }); i >= 0 {
		return i
	}
	return rank(Other)
}

// Checks of findings about one node, by their relation to symptoms.
var (
	// roots explain all symptoms of their node.
	roots = []cause.Checker{
		cause.ClusterNodeCopied, cause.CheckUnderlayDown, cause.CheckNotForwarding, cause.CheckAuthority,
		cause.Check(hostfacts.AddressShared),
	}
	// likely may explain them, and come before the symptoms that have no local evidence.
	likely = []cause.Checker{
		cause.ClusterAddressChanged, cause.CheckCertificate,
		cause.Check(hostfacts.Checksum), cause.Check(hostfacts.ConntrackDropped), cause.Check(hostfacts.NeighborsDropped),
	}
	// ofData follow from symptoms that cut a node off. Older releases report the last three in place of symptoms.
	ofData = []cause.Checker{cause.CheckSendDenied, cause.VXLANPort, cause.VXLANEaten, cause.CheckPeer}
	// ofControl follow from symptoms that break the control plane.
	ofControl = []cause.Checker{cause.NodeDown, cause.CheckNodeSilent, cause.ClusterChangesUnheard, cause.ClusterSealKey, cause.CheckPeer}
)
