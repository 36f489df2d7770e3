package coverage

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/policy"
)

// A host masquerades what it forwards from a network into the same network. So a policy that allows a gateway interface allows every
// container of the network that makes a host forward its packets.

// otherProtocol stands for all that a rule without ports allows. RFC 3692 reserves it for experiments.
const otherProtocol policy.Protocol = 253

// Published is a port that overlayd publishes on an address which containers can reach.
type Published struct {
	Text     string // the host's port, as in "8080/tcp"
	Protocol policy.Protocol
	Port     uint16 // of the container
}

// gatewayAddresses returns the addresses of the gateway interfaces of each world, if they forward.
func (s *Snapshot) gatewayAddresses() map[string][]netip.Addr {
	out := map[string][]netip.Addr{}
	for name, w := range s.Worlds {
		if slices.Contains(s.HostOnly, name) {
			continue
		}
		for i := range w.Subjects {
			if w.Subjects[i].Host {
				out[name] = append(out[name], w.Subjects[i].Addresses...)
			}
		}
	}
	return out
}

// throughHosts lists the ways in which a denied container reaches a subject with the address of a gateway interface.
func (s *Snapshot) throughHosts(subject *policy.Subject, gateways []netip.Addr) (gaps []Gap) {
	if len(gateways) == 0 {
		return nil
	}
	selecting := slices.DeleteFunc(slices.Clone(s.Worlds[subject.Group].Policies), func(p policy.Policy) bool {
		return p.Audit || !p.Isolates[policy.Ingress] || !p.Selects(subject)
	})
	var rules []policy.Rule
	for _, p := range selecting {
		rules = append(rules, p.Rules[policy.Ingress]...)
	}
	for _, gateway := range namedGateways(rules, gateways) {
		for _, port := range portsOf(rules) {
			if p := onlyForGateway(selecting, subject, gateway, port.Protocol, port.First); p != nil {
				gaps = append(gaps, Gap{Kind: HostRoute, Network: p.Group, Policy: Title(p)})
			}
		}
		for _, port := range s.Published[subject.ID] {
			if p := onlyForGateway(selecting, subject, gateway, port.Protocol, port.Port); p != nil {
				gaps = append(gaps, Gap{Kind: HostPort, Network: p.Group, Policy: Title(p), Detail: port.Text})
			}
		}
	}
	return gaps
}

// namedGateways returns one gateway address for each peer of the rules that matches any.
func namedGateways(rules []policy.Rule, gateways []netip.Addr) (named []netip.Addr) {
	for _, r := range rules {
		for _, peer := range r.Peers {
			i := slices.IndexFunc(gateways, func(a netip.Addr) bool {
				excepted := slices.ContainsFunc(peer.Except, func(x netip.Prefix) bool { return x.Contains(a) })
				return peer.Subjects.Hosts || peer.Block.Contains(a) && !excepted
			})
			if i >= 0 && !slices.Contains(named, gateways[i]) {
				named = append(named, gateways[i])
			}
		}
	}
	return named
}

// portsOf returns the ports at which the decision of some rules may change, each as Port.First.
func portsOf(rules []policy.Rule) []policy.Port {
	ports := []policy.Port{{Protocol: otherProtocol}}
	for _, r := range rules {
		for _, p := range r.Ports {
			ports = append(ports, p, policy.Port{Protocol: p.Protocol, First: p.Last + 1})
		}
	}
	return ports
}

// onlyForGateway returns the policy that lets a gateway address reach a port of a subject, if a container without names and labels may not.
func onlyForGateway(
	policies []policy.Policy, subject *policy.Subject, gateway netip.Addr, protocol policy.Protocol, port uint16,
) *policy.Policy {
	neighbour := gateway.AsSlice()
	neighbour[len(neighbour)-1] ^= 1 // in the same subnet
	stranger, _ := netip.AddrFromSlice(neighbour)
	w := policy.World{Policies: policies, Subjects: []policy.Subject{
		{Group: subject.Group, Addresses: []netip.Addr{gateway}, Host: true},
		{Group: subject.Group, Addresses: []netip.Addr{stranger}},
	}}
	from := func(a netip.Addr) policy.Verdict {
		return w.Decide(subject, policy.Ingress, policy.Connection{Src: a, Protocol: protocol, Port: port})
	}
	if !from(stranger).Denied {
		return nil
	}
	return from(gateway).Allowing
}
