package enforce

import (
	"encoding/binary"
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

// The marks of packets in a bridge namespace. A veth clears them.
const (
	// MarkFast is set by the fast path on a packet that it wants back at Bridge.Transit.
	MarkFast        = 1
	markEstablished = 2
)

const (
	// The priorities of the family bridge: filter, and before that family's conntrack. br_netfilter has -1 and 0.
	bridgeFilter, bridgeRaw nftables.ChainPriority = -200, -300
	// firstEphemeral is the default lower end of net.ipv4.ip_local_port_range.
	firstEphemeral = 32768
)

// Bridge describes the bridge of a network.
type Bridge struct {
	Port func(id string) string // returns the device of a subject
	MACs [][6]byte              // behind the ports of the isolated subjects
	// Unknown unicast is flooded to these two ports. Packets with MarkFast leave by Transit, and all others by TAP.
	TAP, Transit string
	// Conntrack says that the kernel has nf_conntrack_bridge. Without it, br_netfilter has to run the table of Tracking.
	Conntrack bool
}

func marked(bit uint32) []expr.Any {
	return nft.Not(nft.Masked(&expr.Meta{Key: expr.MetaKeyMARK, Register: 1}, binary.NativeEndian.AppendUint32(nil, bit), make([]byte, 4)))
}

func ifname(key expr.MetaKey) []expr.Any { return []expr.Any{&expr.Meta{Key: key, Register: 1}} }

func portSet(name string) nftables.Set {
	return nftables.Set{Name: Prefix + name, KeyType: nftables.TypeIFName, KeyByteOrder: binaryutil.NativeEndian}
}

// Bridged returns a table of the family bridge. The forward hook does not see packets for the bridge itself, so DNS always works.
func Bridged(filter *policy.Filter, br Bridge) *nft.Ruleset {
	b := newBuilder(filter, true)
	port := func(s *policy.Isolated) []string { return []string{string(nft.DeviceName(br.Port(s.ID)))} }
	b.skipConntrack(br.MACs, port)
	for _, d := range policy.Directions() {
		if d == policy.Ingress && !b.isolates(d) {
			continue
		}
		var rules nft.Rules
		device, open := expr.MetaKeyOIFNAME, marked(markEstablished)
		if br.Conntrack {
			open = established
		}
		if d == policy.Egress {
			device = expr.MetaKeyIIFNAME
			rules.Add("the TAP gets this packet", nft.Device(expr.MetaKeyOIFNAME, br.Transit), nft.Not(marked(MarkFast)), drop)
			rules.Add("the fast path gets this packet", nft.Device(expr.MetaKeyOIFNAME, br.TAP), marked(MarkFast), drop)
		}
		rules.Add("open connections, replies and related ICMP", open, accept)
		allowLink(&rules)
		if d == policy.Ingress { // conntrack has not seen what a container opened before its first policy
			const flags, syn, ack = 13, 2, 16
			rules.Add("a segment for a client, which cannot open a connection", nft.Protocol(unix.IPPROTO_TCP),
				nft.Masked(nft.Field{Base: expr.PayloadBaseTransportHeader, Offset: flags, Size: 1}.Load(), []byte{syn | ack}, []byte{ack}),
				between(nft.DestinationPort(), nft.U16(firstEphemeral), nft.U16(1<<16-1)), accept)
		}
		rules.Add("", ifname(device), b.dispatch(portSet("isolated_"+d.String()), d, port))
		b.chain(baseChain(d, bridgeFilter), []any{br.TAP, br.Transit, br.Conntrack}, func(r *nft.Rules) { *r = rules })
	}
	return &b.Ruleset
}

// allowLink accepts what a link needs to work.
func allowLink(r *nft.Rules) {
	r.Add("", etherType(unix.ETH_P_ARP), accept)
	r.Add("", nft.Protocol(unix.IPPROTO_IGMP), accept)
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
	bit := binary.NativeEndian.AppendUint32(nil, markEstablished)
	return &nft.Ruleset{Chains: []nft.Chain{
		chain("mark", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle, established, []expr.Any{
			&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, ^uint32(markEstablished)), Xor: bit},
			&expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true},
		}),
		chain("dns", nftables.ChainHookOutput, nftables.ChainPriorityRaw, []expr.Any{&expr.Notrack{}}),
	}}
}
