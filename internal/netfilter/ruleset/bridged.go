package ruleset

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

const (
	forwardChain   = "apart"
	transitChain   = "no_transit"
	publishedChain = "published" // jumps to the DNAT rules of each network

	// These verdict maps dispatch from a device to its network's chains, so the number of rules per packet does not
	// grow with the number of networks.
	fromNetwork, toNetwork, intoNetwork = "from_network", "to_network", "into_network"
)

// dispatch jumps to the chain that a verdict map has for a device.
func dispatch(key expr.MetaKey, name string) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: name, IsDestRegSet: true}}
}

// bridged adds the rules of all bridged networks. They share their base chains.
func (b *builder) bridged(networks []*Network, noTransit Families, sourcePorts map[netip.AddrPort]uint16) {
	var subnets []netip.Prefix
	var publishing []string // chains
	var hostOnly []string   // devices
	for _, n := range networks {
		if n.HostOnly {
			hostOnly = append(hostOnly, n.Device)
			continue
		}
		subnets = append(subnets, n.Subnets...)
		if len(n.Published) > 0 {
			publishing = append(publishing, n.name("ports"))
		}
	}
	findPort := func(r *nft.Rules) { r.Add("to this host: look for a published port", toHost, nft.Jump(publishedChain)) }
	b.nat("from_outside", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, nil, func(r *nft.Rules) {
		// DNAT precedes the kernel's check for martian addresses. Connections of the host itself got their DNAT in from_host.
		r.Add("ports on 127.0.0.0/8 are for this host only", within(nft.Destination, localnet), accept)
		findPort(r)
	})
	b.nat("from_host", nftables.ChainHookOutput, nftables.ChainPriorityNATDest, nil, findPort)
	b.closeLoopback()
	b.filterForwarded(noTransit, hostOnly)
	b.nat("addresses", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource, nil, func(r *nft.Rules) {
		r.Add("to a network", dispatch(expr.MetaKeyOIFNAME, intoNetwork))
	})
	portChains := b.keepSourcePorts(sourcePorts)
	inputs := []any{subnets, portChains}
	// The operator's SNAT rules come first. Among chains of one priority, the kernel would prefer the one that was loaded last.
	b.nat("masquerade_egress", nftables.ChainHookPostrouting, behind(nftables.ChainPriorityNATSource, 1), inputs, func(r *nft.Rules) {
		for _, chain := range portChains {
			r.Add("UDP egress", nft.Protocol(unix.IPPROTO_UDP), nft.Not(to(anyGateway)), nft.Not(to("lo")), nft.Jump(chain))
		}
		for _, s := range subnets {
			masqueradeEgress(r, s)
		}
	})
	b.protectFlows(bridgedPart)
	b.chain(publishedChain, publishing, func(r *nft.Rules) {
		for _, chain := range publishing {
			r.Add("published ports of a network", nft.Jump(chain))
		}
	})
	for _, m := range [][2]string{{fromNetwork, "from"}, {toNetwork, "to"}, {intoNetwork, "into"}} {
		chains := make(map[string]string, len(networks))
		for _, n := range networks {
			chains[string(nft.DeviceName(n.Device))] = n.name(m[1])
		}
		set := nftables.Set{
			Name:         m[0],
			IsMap:        true,
			KeyType:      nftables.TypeIFName,
			DataType:     nftables.TypeVerdict,
			KeyByteOrder: binaryutil.NativeEndian,
		}
		b.Sets = append(b.Sets, nft.Set{Set: set, Elements: chains})
	}
	for _, n := range networks {
		b.network(n)
		lists := networkLists{
			host:       b.list(n.name("host"), n.Host),
			aside:      b.list(n.name("aside"), n.Aside),
			containers: b.list(n.name("containers"), n.Containers),
		}
		b.chain(n.name("into"), []any{&lists, n.Subnets}, func(r *nft.Rules) { n.masqueradeIngress(r, &lists) })
		if len(n.Published) > 0 {
			b.chain(n.name("ports"), n.Published, n.addDNATRules)
		}
	}
}

// closeLoopback replaces the kernel's check for 127.0.0.0/8, which route_localnet turns off on the gateway interfaces. It runs
// before conntrack, so it does not see the 127.0.0.1 that a reply gets back.
func (b *builder) closeLoopback() {
	const closed = "loopback_rules"
	b.filter("loopback", nftables.ChainHookPrerouting, nftables.ChainPriorityRaw, nil, func(r *nft.Rules) {
		for _, f := range []address{nft.Destination, nft.Source} {
			// The first byte precedes the family, because the kernel compares it without a function call.
			firstByte := nft.Network(f(localnet.Addr()).Offset, 1).Is(localnet.Addr().As4()[0])
			r.Add("127.0.0.0/8 from a container", firstByte, nft.OfFamily(localnet.Addr()), from(anyGateway), nft.Jump(closed))
		}
	})
	b.chain(closed, nil, func(r *nft.Rules) {
		r.Add("count under the network", dispatch(expr.MetaKeyIIFNAME, fromNetwork))
		r.Add(loopbackComment, drop)
	})
}

// filterForwarded adds the base chain for the packets that the host routes.
//
// Most packets leave it early. Not every established connection may: one to another network or to the metadata service can be older than
// the rule that forbids it.
func (b *builder) filterForwarded(noTransit Families, hostOnly []string) {
	const synChain = "clamp_mss"
	closesTransit := noTransit != Families{}
	cloudDNS := b.allowCloudDNS("cloud_dns", hostOnly...)
	b.filter(forwardChain, nftables.ChainHookForward, nftables.ChainPriorityFilter, closesTransit, func(r *nft.Rules) {
		r.Add("SYN", nft.CheapSYN(), nft.Jump(synChain))
		r.Add("established, and not from a container", nft.Not(from(anyGateway)), established, accept)
		for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			r.Add("established egress", notToMetadata(family), nft.Not(to(anyGateway)), established, accept)
		}
		r.Add("to a port that any program publishes, and not from a container", nft.Not(from(anyGateway)), afterDNAT, accept)
		r.Add("DNS", from(anyGateway), cloudDNS)
		r.Add("from a network", dispatch(expr.MetaKeyIIFNAME, fromNetwork))
		r.Add("to a network", dispatch(expr.MetaKeyOIFNAME, toNetwork))
		if closesTransit {
			r.Add("neither from nor to a container", nft.Not(from(anyGateway)), nft.Not(to(anyGateway)), nft.Jump(transitChain))
		}
	})
	b.chain(synChain, nil, func(r *nft.Rules) {
		admitSYN(r, bridgedPart, "from", from(anyGateway))
		admitSYN(r, bridgedPart, "to", to(anyGateway))
	})
	if closesTransit {
		b.closeTransit(noTransit)
	}
}

// closeTransit keeps a host that forwards only for its containers from routing between its other interfaces.
func (b *builder) closeTransit(f Families) {
	const iifKind, oifKind expr.MetaKey = 26, 27 // NFT_META_IIFKIND and NFT_META_OIFKIND, of Linux 5.1
	countAndDrop := b.counter("transit_closed")
	b.chain(transitChain, f, func(r *nft.Rules) {
		r.Add("br_netfilter shows bridged packets here", nft.Device(iifKind, "bridge"), nft.Device(oifKind, "bridge"), accept)
		// Docker may start while no overlayd runs to remove this chain.
		r.Add("from Docker's containers", from("docker*"), accept)
		r.Add("from Docker's containers", from("br-*"), accept)
		if f.IPv4 {
			r.Add("this host is no router: set net.ipv4.ip_forward=1 to make it one", nft.OfFamily(netip.IPv4Unspecified()), countAndDrop)
		}
		if f.IPv6 {
			r.Add("this host is no router: set net.ipv6.conf.all.forwarding=1 to make it one",
				nft.OfFamily(netip.IPv6Unspecified()), countAndDrop)
		}
	})
}

// networkLists has the lists of a network, for IPv4 and for IPv6.
type networkLists struct{ host, aside, containers [2]addressList }

// masqueradeIngress masquerades the packets that enter the network and may not keep their source.
func (n *Network) masqueradeIngress(r *nft.Rules, lists *networkLists) {
	for i, host := range lists.host {
		if !host.first.IsValid() {
			continue
		}
		host.add(r, "from the gateway interface itself", nft.Source, accept)
		for _, s := range n.Subnets {
			if s.Addr().Is4() == host.first.Is4() {
				r.Add("hairpin: the reply has to pass this host", within(nft.Source, s), masquerade)
			}
		}
		if host.first.Is4() {
			r.Add("containers cannot reply to 127.0.0.1", within(nft.Source, localnet), masquerade)
		}
		lists.aside[i].add(r, "to a container whose default route is elsewhere", nft.Destination, masquerade)
		lists.containers[i].add(r, "a container of this host sees the client's address", nft.Destination, accept)
		r.Add("other hosts accept only addresses of the network", nft.OfFamily(host.first), masquerade)
	}
}

// closeGateways stands in for the rules of bridged networks that are unknown.
func (b *builder) closeGateways() {
	const why = "the rules of this network are missing until overlayd forwards again"
	b.filter(clusterPart.name("unfiltered"), nftables.ChainHookForward, nftables.ChainPriorityFilter, why, func(r *nft.Rules) {
		r.Add(why, from(anyGateway), drop)
		r.Add(why, to(anyGateway), drop)
	})
}
