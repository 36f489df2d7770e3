package ruleset

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
)

// The kernel consults NAT rules only for the first packet of a flow, and each further packet renews the conntrack entry. So a UDP flow
// that keeps its ports would never notice new rules, and neither would a later flow from the same port. An entry must therefore go
// when the rules would translate its flow differently. That would break a TCP connection, so those entries go only if their
// server is gone, or if they have bypassed the rules.

// port is a port of the host.
type port struct {
	protocol byte
	number   uint16
}

// mapping is a published port for one address of its container.
type mapping struct {
	port
	host netip.Addr // as Published.Address
	to   netip.AddrPort
}

// keepsPorts reports whether clients of a protocol keep their 5-tuple when they get no reply. TCP clients reconnect.
func keepsPorts(protocol byte) bool {
	return protocol == unix.IPPROTO_UDP || protocol == unix.IPPROTO_SCTP
}

// mappingsOf returns the published ports of networks.
func mappingsOf(networks []Network) map[mapping]bool {
	out := map[mapping]bool{}
	for _, n := range networks {
		for _, p := range n.Published {
			for _, a := range p.To {
				if !p.Address.IsValid() || p.Address.Is4() == a.Is4() {
					out[mapping{port{p.Protocol(), p.Port}, p.Address, netip.AddrPortFrom(a, p.ToPort)}] = true
				}
			}
		}
	}
	return out
}

// changes records the rule changes since the last sweep.
type changes struct {
	gap      bool                    // rules were missing for some time, or may have been
	ports    map[port]bool           // published, unpublished or moved, except those of TCP
	gone     map[netip.Addr]bool     // addresses of detached containers, which the next container may get
	servers  map[netip.AddrPort]bool // the targets of published TCP ports at those addresses
	released map[netip.Addr]bool     // addresses of pods on any host, whose successors must not inherit what network policy has allowed
	reused   bool                    // one of released has a successor
	services map[uint32]*serviceChange
	snat     map[string][]*Network // by device: earlier versions of a network that masqueraded other flows
}

// serviceChange has the services of a network, and the versions under which flows may have begun.
type serviceChange struct {
	now    *balance.Services
	before []*balance.Services
}

// flowChecker finds the conntrack entries whose NAT disagrees with the current rules.
type flowChecker struct {
	changes
	published   map[port][]mapping
	sources     map[netip.AddrPort]uint16    // see sourcePorts
	balanced    []func(ctflow.Flow) bool     // whether a flow to a service is stale
	snatChanges map[netip.Prefix]*snatChange // by subnet
	local       prefixes
	subnets     prefixes // of all networks
	bridged     prefixes // the subnets to which only these rules have DNAT
	egress      prefixes // the sources that are masqueraded
	closed      prefixes // the subnets that outsiders reach only through DNAT
}

func newFlowChecker(c changes, networks []Network, local prefixes) *flowChecker {
	fc := &flowChecker{changes: c, published: map[port][]mapping{}, sources: sourcePorts(networks), local: local}
	fc.snatChanges = map[netip.Prefix]*snatChange{}
	for _, change := range c.services {
		for _, old := range change.before {
			fc.balanced = append(fc.balanced, change.now.Stale(old, local.contain))
		}
	}
	for m := range mappingsOf(networks) {
		fc.published[m.port] = append(fc.published[m.port], m)
	}
	for _, n := range networks {
		fc.addNetwork(&n)
		fc.addSNATChange(&n)
	}
	return fc
}

// addNetwork adds the prefixes of a network to the sets that they belong to.
func (fc *flowChecker) addNetwork(n *Network) {
	for _, s := range n.Subnets {
		fc.subnets.add(s)
		if n.Routed == nil {
			fc.bridged.add(s)
			fc.egress.add(s)
		}
		if !n.isOpen() && len(n.allowed()) == 0 {
			fc.closed.add(s)
		}
	}
	if n.Routed != nil && n.masquerades() {
		for _, block := range n.Routed.Blocks {
			fc.egress.add(block)
		}
	}
}

// stale reports whether a conntrack entry must be deleted.
func (fc *flowChecker) stale(f ctflow.Flow) bool {
	if slices.ContainsFunc(fc.balanced, func(stale func(ctflow.Flow) bool) bool { return stale(f) }) {
		return true
	}
	from, to := f.Original.Src.Addr(), f.Reply.Src.Addr()
	if fc.released[from] || fc.released[to] {
		return true
	}
	lostContainer := fc.gone[from] || fc.gone[to]
	if keepsPorts(f.Original.Protocol) && (lostContainer || fc.wrongDNAT(f) || fc.wrongSNAT(f)) {
		return true
	}
	if fc.wrongSourcePort(f) || fc.lostServer(f) {
		return true
	}
	return fc.gap && fc.bypassedRules(f)
}

// bypassedRules reports whether a forwarded flow can only have begun while the rules were missing.
func (fc *flowChecker) bypassedRules(f ctflow.Flow) bool {
	from, to := f.Original.Src.Addr(), f.Reply.Src.Addr()
	if fc.local.contain(from) || fc.local.contain(to) {
		return false
	}
	if fc.egress.contain(from) && !fc.subnets.contain(to) {
		return f.Reply.Dst.Addr() == from // it is not masqueraded
	}
	source, target := fc.subnets.find(from), fc.subnets.find(to)
	if source == target || f.DNAT() { // the rules allow traffic within a subnet, and to published ports
		return false
	}
	betweenSubnets := source.IsValid() && target.IsValid()
	return betweenSubnets || fc.closed.contain(to)
}

// wrongDNAT reports whether a flow to a host port has a different target than the port's current DNAT rule.
func (fc *flowChecker) wrongDNAT(f ctflow.Flow) bool {
	mayHaveChanged := fc.gap || fc.ports[port{f.Original.Protocol, f.Original.Dst.Port()}]
	if !mayHaveChanged || !fc.local.contain(f.Original.Dst.Addr()) {
		return false
	}
	if target, published := fc.targetOf(f); published {
		return f.Reply.Src != target
	}
	return f.DNAT() && fc.bridged.contain(f.Reply.Src.Addr()) // keep the DNAT entries of other programs
}

// lostServer reports whether a TCP entry leads a published port to a container that is gone. It would also lead the client's next SYN
// from that port there, and so to the next owner of the address. The routing mesh has host ports too, whose entries must stay.
func (fc *flowChecker) lostServer(f ctflow.Flow) bool {
	if f.Original.Protocol != unix.IPPROTO_TCP || !f.DNAT() || !fc.local.contain(f.Original.Dst.Addr()) {
		return false
	}
	target, published := fc.targetOf(f)
	if published && f.Reply.Src == target {
		return false
	}
	if fc.servers[f.Reply.Src] {
		return true
	}
	// After a gap, only a missing reply shows that the container is gone.
	return fc.gap && published && !f.Replied && fc.bridged.contain(f.Reply.Src.Addr())
}

// targetOf returns the target of the current DNAT rule for a flow to an address of the host.
func (fc *flowChecker) targetOf(f ctflow.Flow) (_ netip.AddrPort, published bool) {
	dst := f.Original.Dst.Addr()
	for _, m := range fc.published[port{f.Original.Protocol, f.Original.Dst.Port()}] {
		if m.to.Addr().Is4() == dst.Is4() && (!m.host.IsValid() || m.host.IsUnspecified() || m.host == dst) {
			return m.to, true
		}
	}
	return netip.AddrPort{}, false
}

// wrongSourcePort reports whether a container's UDP egress began before its port was published, or holds a port that it has lost.
func (fc *flowChecker) wrongSourcePort(f ctflow.Flow) bool {
	from, seenAs := f.Original.Src, f.Reply.Dst
	isEgress := fc.bridged.contain(from.Addr()) && !fc.subnets.contain(seenAs.Addr())
	if f.Original.Protocol != unix.IPPROTO_UDP || !isEgress {
		return false
	}
	want := fc.sources[from]
	changed := fc.ports[port{unix.IPPROTO_UDP, want}] || fc.ports[port{unix.IPPROTO_UDP, seenAs.Port()}]
	return changed && seenAs.Port() != want
}

// prefixes is a set whose lookups cost one step for each prefix length in it. The zero value is empty.
type prefixes struct {
	all     map[netip.Prefix]bool
	lengths []int
}

func (s *prefixes) add(p netip.Prefix) {
	if s.all == nil {
		s.all = map[netip.Prefix]bool{}
	}
	s.all[p.Masked()] = true
	if !slices.Contains(s.lengths, p.Bits()) {
		s.lengths = append(s.lengths, p.Bits())
	}
}

func (s *prefixes) addAll(all []netip.Prefix) {
	for _, p := range all {
		s.add(p)
	}
}

func (s *prefixes) addAddress(a netip.Addr) { s.add(netip.PrefixFrom(a, a.BitLen())) }

// find returns a prefix that contains the address, or the zero Prefix.
func (s *prefixes) find(a netip.Addr) netip.Prefix {
	for _, bits := range s.lengths {
		if p, _ := a.Prefix(bits); s.all[p] {
			return p
		}
	}
	return netip.Prefix{}
}

func (s *prefixes) contain(a netip.Addr) bool { return s.find(a).IsValid() }

// localPrefixes returns the destinations of the local routes.
func localPrefixes() (local prefixes, err error) {
	filter := &netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL}
	const filterBy = netlink.RT_FILTER_TABLE | netlink.RT_FILTER_TYPE
	local, err = nldump.Retry(func() (found prefixes, err error) {
		err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, filter, filterBy, func(r netlink.Route) bool {
			if p, err := netip.ParsePrefix(r.Dst.String()); err == nil {
				found.add(p)
			}
			return true
		})
		return found, err
	})
	if err != nil {
		return local, fmt.Errorf("listing the addresses of this host: %w", err)
	}
	return local, nil
}
