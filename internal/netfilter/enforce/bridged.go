package enforce

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

// BridgeTable is the name of the table of Bridged, and of that of Tracking.
const BridgeTable = "overlayd-policy"

const (
	// markEstablished is the mark that Tracking sets. Packets enter the bridge without one, and a veth clears it.
	markEstablished = 1
	// The priorities of the family bridge: filter, and before that family's conntrack. br_netfilter has -1 and 0.
	bridgeFilter, bridgeRaw nftables.ChainPriority = -200, -300
	// firstEphemeral is the default lower end of net.ipv4.ip_local_port_range.
	firstEphemeral = 32768
)

// Bridge describes the bridge of a network.
type Bridge struct {
	Port func(id string) string // returns the device of a subject
	MACs [][6]byte              // behind the ports of the isolated subjects
	// Conntrack says that the kernel has nf_conntrack_bridge. Without it, br_netfilter has to run the table of Tracking.
	Conntrack bool
}

func mark() []byte { return binary.NativeEndian.AppendUint32(nil, markEstablished) }

func ifname(key expr.MetaKey) []expr.Any { return []expr.Any{&expr.Meta{Key: key, Register: 1}} }

const syn, ack = 2, 16

// tcpFlags matches the TCP segments that have exactly these of the flags SYN and ACK.
func tcpFlags(want byte) []expr.Any {
	flags := nft.Field{Base: expr.PayloadBaseTransportHeader, Offset: 13, Size: 1}
	return append(nft.Protocol(unix.IPPROTO_TCP), nft.Masked(flags.Load(), []byte{syn | ack}, []byte{want})...)
}

func portSet(name string) nftables.Set {
	return nftables.Set{Name: Prefix + name, KeyType: nftables.TypeIFName, KeyByteOrder: binaryutil.NativeEndian}
}

// Bridged returns a table of the family bridge. The forward hook does not see packets for the bridge itself, so DNS always works.
func Bridged(filter *policy.Filter, br Bridge) *nft.Ruleset {
	b := newBuilder(filter, true)
	port := func(s *policy.Isolated) []string { return []string{string(nft.DeviceName(br.Port(s.ID)))} }
	b.skipConntrack(br.MACs, port)
	for _, d := range policy.Directions() {
		if !b.isolates(d) {
			continue
		}
		var rules nft.Rules
		device, open := expr.MetaKeyOIFNAME, nft.Meta(expr.MetaKeyMARK, mark()...)
		if br.Conntrack {
			open = established
		}
		if d == policy.Egress {
			device = expr.MetaKeyIIFNAME
		}
		// conntrack misses the last ACK of most connections, so it would take a SYN from the same port for part of the old one.
		rules.Add("open TCP connections", open, nft.Not(tcpFlags(syn)), accept)
		rules.Add("other open flows, and related ICMP", open, nft.Not(nft.Protocol(unix.IPPROTO_TCP)), accept)
		allowLink(&rules)
		if d == policy.Ingress { // conntrack has not seen what a container opened before its first policy
			rules.Add("a segment for a client, which cannot open a connection", tcpFlags(ack),
				between(nft.DestinationPort(), nft.U16(firstEphemeral), nft.U16(1<<16-1)), accept)
		}
		rules.Add("", ifname(device), b.dispatch(portSet("isolated_"+d.String()), d, port))
		b.chain(baseChain(d, bridgeFilter), br.Conntrack, func(r *nft.Rules) { *r = rules })
	}
	return &b.Ruleset
}

// allowLink accepts what a link needs to work. Hosts route none of it.
func allowLink(r *nft.Rules) {
	r.Add("", etherType(unix.ETH_P_ARP), accept)
	r.Add("", etherType(unix.ETH_P_IP), nft.Destination(ipv4.Addr).Within(netip.MustParsePrefix("224.0.0.0/4")), nft.Protocol(unix.IPPROTO_IGMP), accept)
	const mldQuery, neighborAdvertisement, mldv2Report = 130, 136, 143
	kind, icmp := nft.Field{Base: expr.PayloadBaseTransportHeader, Size: 1}, nft.Protocol(unix.IPPROTO_ICMPV6)
	r.Add("MLD and neighbour discovery", icmp, between(kind, []byte{mldQuery}, []byte{neighborAdvertisement}), accept)
	r.Add("MLD", icmp, kind.Is(mldv2Report), accept)
}

// skipConntrack keeps the flows of other containers out of the conntrack table.
func (b *builder) skipConntrack(macs [][6]byte, port func(*policy.Isolated) []string) {
	from := nft.Set{Set: portSet("ports"), Elements: map[string]string{}}
	to := nft.Set{Set: nftables.Set{Name: Prefix + "macs", KeyType: nftables.TypeEtherAddr}, Elements: map[string]string{}}
	for i := range b.filter.Isolated {
		from.Elements[port(&b.filter.Isolated[i])[0]] = ""
	}
	for _, mac := range macs {
		to.Elements[string(mac[:])] = ""
	}
	b.Sets = append(b.Sets, from, to)
	b.chain(nft.BaseChain(Prefix+"track", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, new(bridgeRaw)), nil, func(r *nft.Rules) {
		r.Add("", ifname(expr.MetaKeyIIFNAME), in(from.Name), accept)
		r.Add("", []expr.Any{nft.Field{Base: expr.PayloadBaseLLHeader, Size: 6}.Load()}, in(to.Name), accept)
		r.Add("neither end has a policy", []expr.Any{&expr.Notrack{}})
	})
}

// Tracking returns a table of the family inet. br_netfilter passes bridged packets through it, and it marks those of open connections.
func Tracking() *nft.Ruleset {
	chain := func(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority, rule ...[]expr.Any) nft.Chain {
		return nft.Chain{Chain: nft.BaseChain(Prefix+name, nftables.ChainTypeFilter, hook, priority), Rules: func(r *nft.Rules) { r.Add("", slices.Concat(rule...)) }}
	}
	return &nft.Ruleset{Chains: []nft.Chain{
		chain("mark", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle, established, []expr.Any{
			&expr.Immediate{Register: 1, Data: mark()}, &expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true},
		}),
		chain("dns", nftables.ChainHookOutput, nftables.ChainPriorityRaw, []expr.Any{&expr.Notrack{}}),
	}}
}
