package forward

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
)

const (
	// AnyGateway stands for all gateway interfaces.
	AnyGateway = gatewayPrefix + "*"

	gatewayPrefix = "ovh-"
	routedPrefix  = "ovr-"
	anyVeth       = "veth*" // as the plugin ptp names them
)

// Routed is a network for whose containers the host routes.
type Routed struct {
	Device  string
	Blocks  []netip.Prefix // of this host
	Subnets []netip.Prefix // of the network; nil = unknown
}

// Traffic is what a host forwards for overlayd.
type Traffic struct {
	Mesh      []string // gateway interfaces of the routing mesh
	MeshIPv6  bool     // it publishes ports over IPv6 too
	Published bool     // containers behind gateway interfaces may publish ports
	Egress    bool     // containers reach the outside through gateway interfaces
	Routed    []Routed
	Pods      []netip.Prefix // the subnets of a Kubernetes pod network
}

// None reports whether the host forwards nothing.
func (t Traffic) None() bool { return len(t.Mesh)+len(t.Pods) == 0 && !t.containers() }

// family returns the traffic that may be of one family.
func (t Traffic) family(six bool) Traffic {
	t.Pods = slices.DeleteFunc(slices.Clone(t.Pods), func(p netip.Prefix) bool { return p.Addr().Is6() != six })
	if six && !t.MeshIPv6 {
		t.Mesh = nil
	}
	return t
}

func (t Traffic) containers() bool { return t.Published || t.Egress || len(t.Routed) > 0 }

// publishedRules accepts the connections to published ports behind a device.
func publishedRules(device string) []fix.Rule {
	return []fix.Rule{{In: device, State: fix.DNAT}, {Out: device, State: fix.DNAT}}
}

// egressRules names each exit. A rule for all devices would open the unpublished ports on Docker's bridges, which only the policy
// closes before Docker 28.
func egressRules(exits []string) (out []fix.Rule) {
	for _, exit := range exits {
		out = append(out, fix.Rule{In: AnyGateway, Out: exit})
	}
	return append(out, fix.Rule{Out: AnyGateway, State: fix.Replies})
}

func (r Routed) rules(exits []string) []fix.Rule {
	out := []fix.Rule{
		{In: anyVeth, Src: r.Blocks, Out: r.Device},
		{In: r.Device, Src: r.Subnets, Dst: r.Blocks},
		{In: anyVeth, Src: r.Blocks, Out: anyVeth, Dst: r.Blocks},
	}
	for _, exit := range exits {
		out = append(out, fix.Rule{In: anyVeth, Src: r.Blocks, Out: exit})
	}
	return append(out, fix.Rule{In: anyVeth, Src: r.Blocks, State: fix.RepliesOrDNAT}, fix.Rule{Dst: r.Blocks, State: fix.RepliesOrDNAT})
}

// containerRules accepts the traffic of bridged and routed networks.
func (t Traffic) containerRules(exits []string) (out []fix.Rule) {
	if t.Published {
		out = publishedRules(AnyGateway)
	}
	if t.Egress {
		out = append(out, egressRules(exits)...)
	}
	for _, r := range t.Routed {
		out = slices.Concat(out, r.rules(exits))
	}
	return out
}
