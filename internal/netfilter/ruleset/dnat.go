package ruleset

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Protocol returns the IP protocol number of the port.
func (p *Published) Protocol() byte {
	switch {
	case p.SCTP:
		return unix.IPPROTO_SCTP
	case p.UDP:
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// TracksSCTP reports whether the kernel supports NAT for SCTP. It assumes so while conntrack is not loaded.
func TracksSCTP() bool {
	tcp := sysctl.Exists("net/netfilter/nf_conntrack_tcp_timeout_established")
	sctp := sysctl.Exists("net/netfilter/nf_conntrack_sctp_timeout_established")
	return sctp || !tcp
}

// target is what the ports of one DNAT rule have in common.
type target struct {
	protocol        byte
	host, container netip.Addr // host is as Published.Address
}

// oneAddress reports whether the ports are published on a single address of the host.
func (t target) oneAddress() bool { return t.host.IsValid() && !t.host.IsUnspecified() }

// portPair maps a port of the host to a port of the container.
type portPair struct{ host, container uint16 }

const (
	// fewPorts is how many ports of a target get a rule each. More share a map, so that a packet does not pass thousands of rules.
	fewPorts = 16
	// portsPerMap keeps the elements of an anonymous map, which are one attribute, within the 16 bits of its length.
	portsPerMap = 2000
)

// addDNATRules turns each published port into a DNAT rule. Rules for one address of the host come before those for all.
func (n *Network) addDNATRules(r *nft.Rules) {
	targets, ports := n.portsByTarget()
	for _, t := range targets {
		t.addRules(r, ports[t])
	}
}

// portsByTarget groups the published ports. It returns the targets in the order of their rules.
func (n *Network) portsByTarget() ([]target, map[target][]portPair) {
	var one, all []target
	ports := map[target][]portPair{}
	for _, p := range n.Published {
		for _, a := range p.To {
			if p.Address.IsValid() && p.Address.Is4() != a.Is4() {
				continue
			}
			t := target{p.Protocol(), p.Address, a}
			switch {
			case ports[t] != nil: // already listed
			case t.oneAddress():
				one = append(one, t)
			default:
				all = append(all, t)
			}
			ports[t] = append(ports[t], portPair{p.Port, p.ToPort})
		}
	}
	return append(one, all...), ports
}

// addRules adds the DNAT rules for the ports of a target. If a port of the host is listed twice, the first pair wins.
func (t target) addRules(r *nft.Rules, pairs []portPair) {
	var where []expr.Any
	if t.oneAddress() {
		where = within(nft.Destination, netip.PrefixFrom(t.host, t.host.BitLen()))
	} else if t.container.Is6() { // the kernel routes nothing from ::1, so there would be no reply
		where = nft.Not(within(nft.Destination, netip.PrefixFrom(netip.IPv6Loopback(), 128)))
	}
	add := func(port ...expr.Any) {
		r.Add("published", nft.OfFamily(t.container), where, nft.Protocol(t.protocol), port, nft.DNAT(t.container))
	}
	slices.SortStableFunc(pairs, func(a, b portPair) int { return cmp.Compare(a.host, b.host) })
	pairs = slices.CompactFunc(pairs, func(a, b portPair) bool { return a.host == b.host })
	if len(pairs) <= fewPorts {
		for _, p := range pairs {
			add(append(nft.DestinationPort().Is(nft.U16(p.host)...), nft.LoadPort(p.container)...)...)
		}
		return
	}
	for some := range slices.Chunk(pairs, portsPerMap) {
		elements := make([]nftables.SetElement, len(some))
		for i, p := range some {
			elements[i] = nftables.SetElement{Key: nft.U16(p.host), Val: nft.U16(p.container)}
		}
		add(nft.DestinationPort().Load(), nft.Map(nftables.TypeInetService, nft.PortRegister, elements))
	}
}
