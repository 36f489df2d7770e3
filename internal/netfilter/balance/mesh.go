package balance

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// The routing mesh works as Docker's does. The host sends a connection to a task on the ingress network and keeps the
// published port, so firewall rules for that port keep their effect. The task's namespace translates the port.

var (
	loopback, linkLocal   = netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16")
	loopback6, linkLocal6 = netip.MustParsePrefix("::1/128"), netip.MustParsePrefix("fe80::/10")
)

// KeepsSource is the comment of the SNAT rule that changes nothing.
const KeepsSource = "the task sees the client's address"

// beforeMasquerade precedes the SNAT rules of overlayd and Docker. The first SNAT of a connection wins.
var beforeMasquerade = nftables.ChainPriorityRef(*nftables.ChainPriorityNATSource - 1)

// subnets returns the subnets of the ingress network that are in use.
func (s *Services) subnets() []netip.Prefix {
	return slices.DeleteFunc([]netip.Prefix{s.Subnet, s.Subnet6}, func(p netip.Prefix) bool { return !p.IsValid() })
}

func from(p netip.Prefix) []expr.Any {
	return append(nft.OfFamily(p.Addr()), nft.Source(p.Addr()).Within(p)...)
}

// mesh adds the host's rules for the published ports.
func (s *builder) mesh() {
	var ports, unmasked, outside, local, postrouting nft.Rules
	for _, subnet := range s.subnets() {
		family := subnet.Addr()
		for i, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			by := selector{
				name: []string{"tcp", "udp"}[i], family: family, match: slices.Concat(nft.OfFamily(family), nft.Protocol(protocol)),
				field: nft.DestinationPort(), kind: nftables.TypeInetService,
				key: func(t Target) []byte {
					if t.Protocol != protocol || t.IPv6 != family.Is6() {
						return nil
					}
					return nft.U16(t.Port)
				},
			}
			if family.Is6() { // dockerd holds the port, and would let these connections hang
				by.name, by.refused = by.name+"6", []netip.Prefix{loopback6, linkLocal6}
			}
			s.balance(&ports, by)
			s.keepSources(&unmasked, by)
		}
	}
	toPorts := s.chain(nftables.Chain{Name: "ports"}, ports)
	outside.Add("", nft.OfFamily(loopback.Addr()), nft.Not(nft.Destination(loopback.Addr()).Within(loopback)), nft.ToLocal(), toPorts)
	if s.Subnet6.IsValid() {
		outside.Add("", nft.OfFamily(s.Subnet6.Addr()), nft.ToLocal(), toPorts)
	}
	local.Add("", nft.ToLocal(), toPorts)
	toTask := slices.Concat(nft.Device(expr.MetaKeyOIFNAME, s.Device), nft.AfterDNAT())
	postrouting.Add("replies have to pass this host", toTask, []expr.Any{&expr.Masq{FullyRandom: true}})
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeDocker), outside)
	s.chain(nft.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeDocker), local)
	base := nft.BaseChain("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	s.chain(base, postrouting)
	if len(unmasked) == 0 {
		return
	}
	var sources, entry nft.Rules
	for _, device := range []string{"docker*", "ovh-*"} {
		sources.Add("the task may have this container's address itself",
			nft.Device(expr.MetaKeyIIFNAME, device), nft.Verdict(expr.VerdictAccept))
	}
	for _, p := range append(s.subnets(), loopback, linkLocal) {
		sources.Add("other hosts refuse this source", from(p), nft.Verdict(expr.VerdictAccept))
	}
	entry.Add("", toTask, s.chain(nftables.Chain{Name: "sources"}, append(sources, unmasked...)))
	s.chain(nft.BaseChain("client_address", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, beforeMasquerade), entry)
}

// keepSources adds the rule for the ports whose tasks see the client's address. It translates the source to itself, so that no
// later chain masquerades it.
func (s *builder) keepSources(r *nft.Rules, by selector) {
	ports := nft.Set{Elements: map[string]string{}, Set: nftables.Set{Name: s.prefix + by.name + "_client_address", KeyType: by.kind}}
	for t, p := range s.Pools {
		if key := by.key(t); key != nil && p.ClientAddress {
			ports.Elements[string(key)] = ""
		}
	}
	if len(ports.Elements) == 0 {
		return
	}
	s.Sets = append(s.Sets, ports)
	family, _ := nft.Family(by.family)
	r.Add(KeepsSource, by.match, []expr.Any{
		by.field.Load(), &expr.Lookup{SourceRegister: 1, SetName: ports.Name},
		nft.Source(by.family).Load(), &expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1},
	})
}
