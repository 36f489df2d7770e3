package balance

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// closedHere is the comment of the rules that close a port on an address.
const closedHere = "the service's label overlayd.mesh.addresses closes the port here"

// dockerGateway is the bridge behind which Docker's routing mesh has an address of its own.
const dockerGateway = "docker_gwbridge"

// Listener says where the published ports of a service answer. They are closed everywhere else.
type Listener struct {
	Service    string // its ID
	Ports      []Port
	Prefixes   []netip.Prefix // of the host's addresses
	Interfaces []string       // by which connections arrive; "lo" admits those of the host itself
	IPv6       bool           // otherwise that family is closed
}

// AddListeners adds the rules that close ports. Their names begin with prefix.
//
// They filter ahead of all DNAT. So they hold whether overlayd, Docker's mesh or docker-proxy serves a port, and for open connections too.
func AddListeners(w *nft.Ruleset, prefix string, all []Listener) {
	if len(all) == 0 {
		return
	}
	s := &builder{Ruleset: w, prefix: prefix}
	var refuse nft.Rules
	reject(&refuse, closedHere, nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitNEW))
	// Without a reset, a connection survives a port that is closed only for a moment.
	refuse.Add(closedHere, []expr.Any{&expr.Counter{}}, nft.Verdict(expr.VerdictDrop))
	closed := s.chain(nftables.Chain{Name: "closed"}, refuse)

	chains := map[byte]map[string]string{unix.IPPROTO_TCP: {}, unix.IPPROTO_UDP: {}}
	for _, l := range all {
		s.chain(nftables.Chain{Name: l.Service}, l.rules(closed))
		for _, p := range l.Ports {
			chains[p.Protocol][string(nft.U16(p.Published))] = prefix + l.Service
		}
	}
	// Docker's mesh accepts what a neighbour routes to its own address.
	routedToDocker := slices.Concat(nft.Device(expr.MetaKeyOIFNAME, dockerGateway), nft.Not(nft.Device(expr.MetaKeyIIFNAME, dockerGateway)),
		nft.Not(nft.IsReply()), nft.Not(nft.AfterDNAT()))
	var ports, forward nft.Rules
	for i, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		name, port := []string{"tcp", "udp"}[i], nft.DestinationPort()
		ports.Add("", nft.Protocol(protocol), s.dispatch(name, port, nftables.TypeInetService, chains[protocol]))
		set := nft.Set{Set: nftables.Set{Name: prefix + name + "_ports", KeyType: nftables.TypeInetService}, Elements: map[string]string{}}
		for key := range chains[protocol] {
			set.Elements[key] = ""
		}
		s.Sets = append(s.Sets, set)
		forward.Add("", routedToDocker, nft.Protocol(protocol),
			[]expr.Any{port.Load(), &expr.Lookup{SourceRegister: 1, SetName: set.Name}}, closed)
	}
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityMangle), ports)
	s.chain(nft.BaseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, nftables.ChainPriorityMangle), ports)
	s.chain(nft.BaseChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityMangle), forward)
}

// rules judges the packets to the service's ports. Only the output hook has an outgoing interface, which is lo for a local address.
func (l *Listener) rules(closed []expr.Any) (r nft.Rules) {
	accept, fromHost := nft.Verdict(expr.VerdictAccept), nft.Device(expr.MetaKeyOIFNAME, "lo")
	r.Add("", nft.IsReply(), accept)
	r.Add("the output hook has judged it", nft.Device(expr.MetaKeyIIFNAME, "lo"), accept)
	r.Add("it is for another host", nft.Not(nft.ToLocal()), accept)
	r.Add("Docker's DNAT precedes the check for martian addresses", to(loopback), nft.Not(fromHost), closed)
	if !l.IPv6 {
		r.Add("", nft.OfFamily(netip.IPv6Unspecified()), closed)
	}
	for _, p := range l.Prefixes {
		r.Add("", to(p), accept)
	}
	for _, name := range l.Interfaces {
		if name == "lo" {
			r.Add("", fromHost, accept)
		} else {
			r.Add("", nft.Device(expr.MetaKeyIIFNAME, name), accept)
		}
	}
	r.Add("", closed)
	return r
}

func to(p netip.Prefix) []expr.Any {
	return slices.Concat(nft.OfFamily(p.Addr()), nft.Destination(p.Addr()).Within(p))
}
