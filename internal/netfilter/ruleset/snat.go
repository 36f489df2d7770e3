package ruleset

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// A game or SIP server announces itself from the port on which it listens. Its peers then use the port that they saw.

// sourcePorts returns the port of the host for the datagrams from each published UDP port of a container.
func sourcePorts(networks []Network) map[netip.AddrPort]uint16 {
	type hostPort struct {
		number uint16
		ipv6   bool
	}
	targets, shared := map[hostPort]netip.AddrPort{}, map[hostPort]bool{}
	for m := range mappingsOf(networks) {
		if m.protocol != unix.IPPROTO_UDP || m.host.IsLoopback() {
			continue
		}
		p := hostPort{m.number, m.to.Addr().Is6()}
		if other, taken := targets[p]; taken && other != m.to {
			shared[p] = true // on different addresses, but the route chooses the source address
		}
		targets[p] = m.to
	}
	out := map[netip.AddrPort]uint16{}
	for p, target := range targets {
		if shared[p] {
			continue
		}
		if other, has := out[target]; !has || p.number < other {
			out[target] = p.number
		}
	}
	return out
}

// keepSourcePorts adds a map and a chain for each family that has such ports, and returns the names of the chains:
//
//	masquerade to :ip saddr . udp sport map @source_ports4
func (b *builder) keepSourcePorts(ports map[netip.AddrPort]uint16) (chains []string) {
	for i, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		elements := map[string]string{}
		for source, hostPort := range ports {
			if source.Addr().Is4() == family.Is4() {
				key := slices.Concat(source.Addr().AsSlice(), nft.U16(source.Port()), []byte{0, 0}) // a register has 4 bytes
				elements[string(key)] = string(nft.U16(hostPort))
			}
		}
		if len(elements) == 0 {
			continue
		}
		name, source := []string{"source_ports4", "source_ports6"}[i], nft.Source(family)
		_, kind := nft.Family(family)
		key := nftables.MustConcatSetType(kind, nftables.TypeInetService)
		set := nftables.Set{Name: name, IsMap: true, KeyType: key, DataType: nftables.TypeInetService}
		b.Sets = append(b.Sets, nft.Set{Set: set, Elements: elements})
		b.chain(name, nil, func(r *nft.Rules) {
			r.Add("from a published port", nft.OfFamily(family), nft.Protocol(unix.IPPROTO_UDP), []expr.Any{
				source.Load(),
				&expr.Payload{DestRegister: unix.NFT_REG32_00 + source.Size/4, Base: expr.PayloadBaseTransportHeader, Len: 2},
				&expr.Lookup{SourceRegister: 1, SetName: name, DestRegister: 1, IsDestRegSet: true},
			}, nft.MasqueradeToPort())
		})
		chains = append(chains, name)
	}
	return chains
}
