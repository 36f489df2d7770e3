package directory

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Two servers share the embedded address. A query goes to the front only while the table exists and the query lacks frontMark.
// Conntrack knows neither fact, so a UDP entry for one server would also capture the next query from that port for the other.
// The redirected queries therefore have a conntrack zone, in which no other query is looked up. TCP needs none: a SYN replaces the
// entry of a closed connection.

const (
	frontTable = "overlayd-dns"
	// frontMark is the fwmark of the queries for Docker's server.
	frontMark = 0x6f000000
)

// sourceWithoutZone keeps the front's own queries apart from its clients' on a kernel without conntrack zones. It is not the default,
// because a firewall in the container may admit only 127.0.0.1.
var sourceWithoutZone = netip.MustParseAddr("127.0.0.12")

// redirect describes the table that sends a container's queries to its front.
type redirect struct {
	udp, tcp uint16 // the ports of the front
	noZone   bool   // the kernel has no conntrack zones
}

// install writes the table, and finds out whether the kernel has zones.
func (d *redirect) install(table *nft.Table) error {
	_, err := table.Apply(d.rules())
	if !nft.Unsupported(err) {
		return err
	}
	d.noZone = true
	_, err = table.Apply(d.rules())
	return err
}

func (d *redirect) rules() *nft.Ruleset {
	beforeDocker := nftables.ChainPriorityRef(*nftables.ChainPriorityNATDest - 1)
	chains := []nft.Chain{{
		Chain: nft.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeDocker),
		Rules: func(r *nft.Rules) {
			r.Add("", unmarkedQuery(unix.IPPROTO_UDP), nft.LoadPort(d.udp), nft.DNAT(embedded.Addr()))
			r.Add("", unmarkedQuery(unix.IPPROTO_TCP), nft.LoadPort(d.tcp), nft.DNAT(embedded.Addr()))
		},
	}}
	if d.noZone {
		return &nft.Ruleset{Chains: chains}
	}
	// The zone has the number of the port, so a later front with another port finds none of these entries.
	zone := []expr.Any{&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint16(nil, d.udp)}}
	afterLease := nftables.ChainPriorityRef(*nftables.ChainPriorityRaw + 1)
	chains = append(chains, nft.Chain{
		Chain: nft.BaseChain("zone", nftables.ChainTypeFilter, nftables.ChainHookOutput, afterLease),
		Rules: func(r *nft.Rules) { r.Add("", unmarkedQuery(unix.IPPROTO_UDP), zone, nft.SetOriginalZone()) },
	})
	return &nft.Ruleset{Chains: chains}
}

// unmarkedQuery matches the packets of a protocol that are for the front.
func unmarkedQuery(protocol byte) []expr.Any {
	at := embedded.Addr()
	marked := nft.Meta(expr.MetaKeyMARK, binary.NativeEndian.AppendUint32(nil, frontMark)...)
	return slices.Concat(
		nft.OfFamily(at), nft.Destination(at).Is(at.AsSlice()...), nft.Not(marked),
		nft.Protocol(protocol), nft.DestinationPort().Is(nft.U16(embedded.Port())...),
	)
}
