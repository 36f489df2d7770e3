package nat

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/nft"
)

// `overlayctl explain` prints the comment of a rule that drops a packet.

const (
	published     = "published"      // the chain that jumps to the DNAT rules of each network
	transitClosed = "transit_closed" // the counter of closeTransit
	anyGateway    = DevicePrefix + "*"

	// These verdict maps dispatch from a device to its network's chains, so the number of rules per packet does not
	// grow with the number of networks.
	fromNetwork, toNetwork, intoNetwork = "from_network", "to_network", "into_network"

	loopbackClosed = "127.0.0.0/8 of this host is closed to containers"
	dnsPort        = 53
)

var (
	localnet = netip.MustParsePrefix("127.0.0.0/8")
	// metadata are the addresses of the clouds' metadata services, which hand out the host's credentials. Azure has two, and
	// Alibaba one of its own.
	metadata = []netip.Prefix{
		netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("168.63.129.16/32"), netip.MustParsePrefix("100.100.100.200/32"),
		netip.MustParsePrefix("fd00:ec2::/32"), netip.MustParsePrefix("fd20:ce::/32"),
	}

	accept, drop = nft.Verdict(expr.VerdictAccept), nft.Verdict(expr.VerdictDrop)
	masquerade   = []expr.Any{&expr.Masq{FullyRandom: true}}

	afterDNAT   = nft.AfterDNAT()
	established = nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	untracked   = nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED)
	isReply     = nft.IsReply()
	toHost      = nft.ToLocal()
)

func from(device string) []expr.Any { return nft.Device(expr.MetaKeyIIFNAME, device) }
func to(device string) []expr.Any   { return nft.Device(expr.MetaKeyOIFNAME, device) }

// dispatch jumps to the chain that a verdict map has for a device.
func dispatch(key expr.MetaKey, name string) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: name, IsDestRegSet: true}}
}

// address is nft.Source or nft.Destination.
type address func(netip.Addr) nft.Field

func within(f address, p netip.Prefix) []expr.Any {
	return append(nft.OfFamily(p.Addr()), f(p.Addr()).Within(p)...)
}

// ruleset returns the desired table.
func ruleset(networks []Network, noTransit Families) *nft.Ruleset {
	w := new(nft.Ruleset)
	if len(networks) == 0 {
		return w
	}
	base := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority, inputs any, rules func(*nft.Rules)) {
		w.Chains = append(w.Chains, nft.Chain{Chain: nft.BaseChain(name, kind, hook, priority), Inputs: inputs, Rules: rules})
	}
	var subnets []netip.Prefix
	var publishing []string // chains
	for i := range networks {
		if subnets = append(subnets, networks[i].Subnets...); len(networks[i].Published) > 0 {
			publishing = append(publishing, networks[i].name("ports"))
		}
	}
	findPort := func(r *nft.Rules) { r.Add("to this host: look for a published port", toHost, nft.Jump(published)) }
	base("from_outside", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, nil, func(r *nft.Rules) {
		// DNAT precedes the kernel's check for martian addresses. Connections of the host itself got their DNAT in from_host.
		r.Add("ports on 127.0.0.0/8 are for this host only", within(nft.Destination, localnet), accept)
		findPort(r)
	})
	base("from_host", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest, nil, findPort)
	base("loopback", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw, nil, closeLoopback)
	base("apart", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter, nil, filterForwarded)
	base("addresses", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource, subnets, func(r *nft.Rules) {
		r.Add("to a network", dispatch(expr.MetaKeyOIFNAME, intoNetwork))
		for _, s := range subnets {
			r.Add("masquerade egress", within(nft.Source, s), nft.Not(to(anyGateway)), nft.Not(to("lo")), masquerade)
		}
	})
	if noTransit != (Families{}) {
		base("transit", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter, noTransit, noTransit.closeTransit)
		w.Counters = append(w.Counters, transitClosed)
	}
	addChain(w, published, publishing, func(r *nft.Rules) {
		for _, chain := range publishing {
			r.Add("published ports of a network", nft.Jump(chain))
		}
	})
	for _, m := range [][2]string{{fromNetwork, "from"}, {toNetwork, "to"}, {intoNetwork, "into"}} {
		chains := make(map[string]string, len(networks))
		for i := range networks {
			chains[string(nft.DeviceName(networks[i].Device))] = networks[i].name(m[1])
		}
		set := nftables.Set{Name: m[0], IsMap: true, KeyType: nftables.TypeIFName, DataType: nftables.TypeVerdict, KeyByteOrder: binaryutil.NativeEndian}
		w.Sets = append(w.Sets, nft.Set{Set: set, Elements: chains})
	}
	for i := range networks {
		networks[i].addTo(w)
	}
	return w
}

func addChain(w *nft.Ruleset, name string, inputs any, rules func(*nft.Rules)) {
	w.Chains = append(w.Chains, nft.Chain{Chain: nftables.Chain{Name: name}, Inputs: inputs, Rules: rules})
}

// closeLoopback replaces the kernel's check for 127.0.0.0/8, which route_localnet turns off on the gateway interfaces. It runs
// before conntrack, so it does not see the 127.0.0.1 that a reply gets back.
func closeLoopback(r *nft.Rules) {
	for _, f := range []address{nft.Destination, nft.Source} {
		r.Add("count under the network", from(anyGateway), within(f, localnet), dispatch(expr.MetaKeyIIFNAME, fromNetwork))
		r.Add(loopbackClosed, from(anyGateway), within(f, localnet), drop)
	}
}

func filterForwarded(r *nft.Rules) {
	r.Add("clamp the MSS from containers to the route", from(anyGateway), nft.SYN(), nft.ClampMSS())
	r.Add("clamp the MSS to containers to the route", to(anyGateway), nft.SYN(), nft.ClampMSS())
	for _, p := range metadata {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			r.Add("the resolver of a cloud is open", from(anyGateway), within(nft.Destination, p), nft.Protocol(protocol), nft.DestinationPort().Is(nft.U16(dnsPort)...), accept)
		}
	}
	r.Add("from a network", dispatch(expr.MetaKeyIIFNAME, fromNetwork))
	r.Add("to a network", dispatch(expr.MetaKeyOIFNAME, toNetwork))
}

// closeTransit keeps a host that forwards only for its containers from routing between its other interfaces.
func (f Families) closeTransit(r *nft.Rules) {
	const iifKind, oifKind expr.MetaKey = 26, 27 // NFT_META_IIFKIND and NFT_META_OIFKIND, of Linux 5.1
	r.Add("from containers", from(anyGateway), accept)
	r.Add("to containers", to(anyGateway), accept)
	r.Add("br_netfilter shows bridged packets here", nft.Device(iifKind, "bridge"), nft.Device(oifKind, "bridge"), accept)
	// Docker may start while no overlayd runs to remove this chain.
	r.Add("from Docker's containers", from("docker*"), accept)
	r.Add("from Docker's containers", from("br-*"), accept)
	r.Add("replies", established, accept)
	r.Add("ports that other programs publish", afterDNAT, accept)
	if f.IPv4 {
		r.Add("this host is no router: set net.ipv4.ip_forward=1 to make it one", nft.OfFamily(netip.IPv4Unspecified()), nft.Counter(transitClosed), drop)
	}
	if f.IPv6 {
		r.Add("this host is no router: set net.ipv6.conf.all.forwarding=1 to make it one", nft.OfFamily(netip.IPv6Unspecified()), nft.Counter(transitClosed), drop)
	}
}

func (n *Network) name(suffix string) string { return named(n.Device, suffix) }

// addTo adds the chains, sets and counters of a network.
func (n *Network) addTo(w *nft.Ruleset) {
	addChain(w, n.name("from"), n.Metadata, n.filterEgress)
	addChain(w, n.name("to"), nil, n.filterIngress)
	lists := networkLists{host: n.list(w, "host", n.Host), aside: n.list(w, "aside", n.Aside), containers: n.list(w, "containers", n.Containers)}
	addChain(w, n.name("into"), []any{&lists, n.Subnets}, func(r *nft.Rules) { n.masqueradeIngress(r, &lists) })
	if len(n.Published) > 0 {
		addChain(w, n.name("ports"), n.Published, n.addDNATRules)
	}
	for _, r := range reasons {
		w.Counters = append(w.Counters, n.name(r.String()))
	}
}

func (n *Network) countAndDrop(reason forward.DropReason) []expr.Any {
	return append(nft.Counter(n.name(reason.String())), drop...)
}

// filterEgress drops what the host must not route for containers.
func (n *Network) filterEgress(r *nft.Rules) {
	for _, f := range []address{nft.Destination, nft.Source} {
		r.Add(loopbackClosed, within(f, localnet), n.countAndDrop(forward.LoopbackClosed))
	}
	// Such packets skip NAT. They would also pass the rules below: a test of ct status or ct direction never matches them.
	r.Add("what conntrack does not track cannot be masqueraded", untracked, nft.Not(to(n.Device)), n.countAndDrop(forward.ConntrackInvalid))
	r.Add("networks are kept apart", to(anyGateway), nft.Not(to(n.Device)), nft.Not(afterDNAT), n.countAndDrop(forward.OtherNetwork))
	if !n.Metadata {
		for _, p := range metadata {
			// Replies may go there: the load balancers of a cloud send their health checks from such addresses.
			r.Add("the metadata service of a cloud is closed", within(nft.Destination, p), nft.Not(isReply), n.countAndDrop(forward.MetadataClosed))
		}
	}
}

// filterIngress drops what the host must not route to containers.
func (n *Network) filterIngress(r *nft.Rules) {
	outside := nft.Not(from(anyGateway))
	r.Add("what conntrack does not track is not for a published port", outside, untracked, n.countAndDrop(forward.NotPublished))
	r.Add("ports that are not published are closed", outside, nft.Not(established), nft.Not(afterDNAT), n.countAndDrop(forward.NotPublished))
}

// addressList matches a list of addresses of one family in a rule.
type addressList struct {
	first netip.Addr // invalid = there are none
	set   string     // the set that has them; "" = first is the only one
}

// networkLists has the lists of a network, for IPv4 and for IPv6.
type networkLists struct{ host, aside, containers [2]addressList }

// list adds a set for each family with several addresses. A new container then adds an element and changes no rule. A single
// address gets no set, which would take 2 KB of the kernel's memory.
func (n *Network) list(w *nft.Ruleset, name string, all []netip.Addr) (lists [2]addressList) {
	for i, suffix := range []string{"4", "6"} {
		some := slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return a.Is4() != (i == 0) })
		if len(some) > 0 {
			lists[i].first = some[0]
		}
		if len(some) > 1 {
			_, kind := nft.Family(some[0])
			lists[i].set = n.name(name + suffix)
			set := nft.Set{Set: nftables.Set{Name: lists[i].set, KeyType: kind}, Elements: make(map[string]string, len(some))}
			for _, a := range some {
				set.Elements[string(a.AsSlice())] = ""
			}
			w.Sets = append(w.Sets, set)
		}
	}
	return lists
}

// add adds a rule for the addresses, if there are any.
func (l addressList) add(r *nft.Rules, comment string, f address, statement []expr.Any) {
	if l.set != "" {
		r.Add(comment, nft.OfFamily(l.first), []expr.Any{f(l.first).Load(), &expr.Lookup{SourceRegister: 1, SetName: l.set}}, statement)
	} else if l.first.IsValid() {
		r.Add(comment, nft.OfFamily(l.first), f(l.first).Is(l.first.AsSlice()...), statement)
	}
}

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
