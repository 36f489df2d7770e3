package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// Host is what is known of a host.
type Host struct {
	VTEP     vtep.Status
	Networks []vtep.NetworkStatus
	Peers    []vtep.PeerStatus
	Paths    []vtep.PathStatus
	Drops    []vtep.DropCount
	Samples  []vtep.DropSample
	Net      hostnet.Status
	Nodes    map[netip.Addr]Node   // the others of the cluster, by the address that names them as a peer
	Cluster  []*overlaydv1.Finding // of the control plane
	// Neighbor reports whether an address is reached without a router.
	Neighbor func(netip.Addr) bool
	Now      time.Time
}

// Node is another node of the cluster.
type Node struct {
	Name        string
	Alive, Down bool // whether its gossip is heard; neither if that is not known yet
	// OtherPort is the VXLAN port with which it joined, if this host joined with another one.
	OtherPort uint16
}

// findings gathers them, the causes before what follows from them.
type findings []*overlaydv1.Finding

func (f *findings) add(weight, check, problem, effect, remedy string) {
	*f = append(*f, &overlaydv1.Finding{Weight: weight, Check: check, Problem: problem, Effect: effect, Remedy: remedy})
}

// about says which network the last one is about.
func (f findings) about(network string) { f[len(f)-1].Network = network }

// Examine returns what is not as it should be, the gravest first.
func Examine(h *Host) []*overlaydv1.Finding {
	var f findings
	causes := []string{"node_copied", "not_forwarding"}
	isCause := func(x *overlaydv1.Finding) bool { return slices.Contains(causes, x.Check) }
	for _, x := range h.Cluster {
		if isCause(x) {
			f = append(f, x)
		}
	}
	h.net(&f)
	h.reach(&f)
	h.tests(&f)
	for _, x := range h.Cluster {
		if !isCause(x) {
			f = append(f, x)
		}
	}
	h.networks(&f)
	h.drops(&f)
	h.sizes(&f)
	h.features(&f)
	api.SortFindings(f)
	return f
}

// label is how a peer is called: by its node and its address.
func (h *Host) label(peer netip.Addr) string {
	if n, ok := h.Nodes[peer]; ok {
		return n.Name + " (" + peer.String() + ")"
	}
	return peer.String()
}

// list joins names, and does not name all of many.
func list(names []string) string {
	const most = 5
	if more := len(names) - most; more > 0 {
		return strings.Join(names[:most], ", ") + " and others"
	}
	return strings.Join(names, ", ")
}
