package balancer

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/internal/nft"
)

// A table finds the replicas in maps, so its cost does not depend on the number of services:
//
//	ip daddr vmap @ip4_targets                      # jumps to the chain for the number of replicas
//	chain ip4_pick_3 { dnat to ip daddr . numgen random mod 3 map @ip4_replicas }

// beforeDocker precedes the DNAT rules of Docker's own routing mesh. The first DNAT of a connection wins.
var beforeDocker = nftables.ChainPriorityRef(*nftables.ChainPriorityNATDest - 1)

// target is what a client connects to: a service address, or a protocol and a port of the host.
type target struct {
	address  netip.Addr
	protocol byte
	port     uint16
}

// pool has the replicas of a target.
type pool struct {
	backends []netip.Addr // get new connections
	members  []netip.Addr // keep their TCP connections
}

func poolOf(s *catalog.Service, v4 bool) (p pool) {
	p.backends = slices.DeleteFunc(s.Backends(), func(a netip.Addr) bool { return a.Is4() != v4 })
	for _, r := range s.Replicas {
		p.members = append(p.members, convert.Addrs(r.Ips)...)
	}
	return p
}

// spec is the desired state of one table. It is immutable, so all containers of a network share it.
type spec struct {
	rules nft.Ruleset
	pools map[target]pool

	// The routing mesh has the gateway interface and the subnet of the ingress network.
	device string
	subnet netip.Prefix
}

func (s *spec) chain(c nftables.Chain, rules nft.Rules) {
	s.rules.Chains = append(s.rules.Chains, nft.Chain{Chain: c, Inputs: rules, Rules: func(r *nft.Rules) { *r = rules }})
}

// selector describes the targets of one kind.
type selector struct {
	name   string
	family netip.Addr // any address of the replicas' family
	match  []expr.Any
	field  nft.Field
	kind   nftables.SetDatatype
	key    func(target) []byte // the value of field; nil for a target of another kind
}

// balance adds the maps and chains for the targets of a selector, and to entry the rule that leads there.
func (s *spec) balance(entry *nft.Rules, by selector) {
	_, address := nft.Family(by.family)
	targets := nft.Set{Elements: map[string]string{}, Set: nftables.Set{Name: by.name + "_targets", IsMap: true, KeyType: by.kind, DataType: nftables.TypeVerdict}}
	replicas := nft.Set{Elements: map[string]string{}, Set: nftables.Set{
		Name: by.name + "_replicas", IsMap: true, KeyType: nftables.MustConcatSetType(by.kind, nftables.TypeMark), DataType: address,
	}}
	chains := map[string]int{}
	for t, p := range s.pools {
		key := by.key(t)
		if key == nil {
			continue
		}
		chain := fmt.Sprintf("%s_pick_%d", by.name, len(p.backends))
		targets.Elements[string(key)], chains[chain] = chain, len(p.backends)
		key = append(key, make([]byte, len(key)%4)...) // each part of a concatenation fills whole registers
		for i, a := range p.backends {
			replicas.Elements[string(binary.NativeEndian.AppendUint32(key, uint32(i)))] = string(a.AsSlice())
		}
	}
	if len(chains) == 0 {
		return
	}
	s.rules.Sets = append(s.rules.Sets, targets, replicas)
	// NAT chains run only while some rule needs conntrack, and there is no DNAT rule while no service has a replica.
	entry.Add("", nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitNEW), by.match, []expr.Any{by.field.Load(), &expr.Lookup{SourceRegister: 1, SetName: targets.Name, IsDestRegSet: true}})
	for name, count := range chains {
		var r nft.Rules
		if count > 0 {
			r.Add("", by.pick(replicas.Name, count))
			r.Add("the map has shrunk since the first lookup", by.pick(replicas.Name, 1))
		}
		reject(&r, "the service has no replica")
		s.chain(nftables.Chain{Name: name}, r)
	}
}

// pick is the DNAT to one of the first replicas of a target.
func (by selector) pick(replicas string, count int) []expr.Any {
	family, _ := nft.Family(by.family)
	return append(slices.Clone(by.match),
		by.field.Load(),
		&expr.Numgen{Register: unix.NFT_REG32_00 + (by.field.Size+3)/4, Type: unix.NFT_NG_RANDOM, Modulus: uint32(count)},
		&expr.Lookup{SourceRegister: 1, SetName: replicas, DestRegister: 1, IsDestRegSet: true},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1})
}

// reject refuses packets, so that the client fails at once.
func reject(r *nft.Rules, why string) {
	r.Add(why, nft.Protocol(unix.IPPROTO_TCP), []expr.Any{&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
	r.Add(why, []expr.Any{&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}})
}

// clientSpec returns the table for the clients on a network.
func clientSpec(services []catalog.Service) *spec {
	s := &spec{pools: map[target]pool{}}
	for i := range services {
		for _, ip := range services[i].IPs {
			s.pools[target{address: ip}] = poolOf(&services[i], ip.Is4())
		}
	}
	var output nft.Rules
	for i, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		_, kind := nft.Family(family)
		s.balance(&output, selector{[]string{"ip4", "ip6"}[i], family, nft.OfFamily(family), nft.Destination(family), kind, func(t target) []byte {
			if t.address.Is4() != family.Is4() {
				return nil
			}
			return t.address.AsSlice()
		}})
	}
	s.chain(nft.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeDocker), output)
	return s
}
