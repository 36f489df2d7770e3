package balance

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nft"
)

// The routing mesh works as Docker's does. The host sends a connection to a task on the ingress network and keeps the
// published port, so firewall rules for that port keep their effect. The task's namespace translates the port.

var loopback = netip.MustParsePrefix("127.0.0.0/8")

// mesh adds the host's rules for the published ports.
func (s *builder) mesh() {
	ipv4 := nft.OfFamily(s.Subnet.Addr())
	var ports, outside, local, postrouting nft.Rules
	for i, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		match := slices.Concat(ipv4, nft.Protocol(protocol))
		s.balance(&ports, selector{[]string{"tcp", "udp"}[i], s.Subnet.Addr(), match, nft.DestinationPort(), nftables.TypeInetService, func(t Target) []byte {
			if t.Protocol != protocol {
				return nil
			}
			return nft.U16(t.Port)
		}})
	}
	toPorts := s.chain(nftables.Chain{Name: "ports"}, ports)
	outside.Add("", ipv4, nft.Not(nft.Destination(loopback.Addr()).Within(loopback)), nft.ToLocal(), toPorts)
	local.Add("", nft.ToLocal(), toPorts)
	postrouting.Add("replies have to pass this host", nft.Device(expr.MetaKeyOIFNAME, s.Device), nft.AfterDNAT(), []expr.Any{&expr.Masq{FullyRandom: true}})
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeDocker), outside)
	s.chain(nft.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeDocker), local)
	s.chain(nft.BaseChain("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource), postrouting)
}

// Port is a published port of a service.
type Port struct {
	Protocol          byte
	Published, Target uint16
}

// Task returns the table of a task with an interface on the ingress network. Tasks of all stacks share that network, so
// only the published ports are open there.
func Task(device string, address netip.Addr, ports []Port) *nft.Ruleset {
	s, ingress := &builder{Ruleset: new(nft.Ruleset)}, nft.Device(expr.MetaKeyIIFNAME, device)
	var translate, filter nft.Rules
	filter.Add("", nft.Not(ingress), nft.Verdict(expr.VerdictAccept))
	filter.Add("", nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), nft.Verdict(expr.VerdictAccept))
	filter.Add("a reset would end the connection", nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitINVALID), []expr.Any{&expr.Counter{}}, nft.Verdict(expr.VerdictDrop))
	s.setTimeouts(&translate, taskHalfClosed, ingress)
	for _, p := range ports {
		match := slices.Concat(nft.OfFamily(address), nft.Protocol(p.Protocol), nft.DestinationPort().Is(nft.U16(p.Published)...))
		filter.Add("", match, nft.Verdict(expr.VerdictAccept))
		translate.Add("", ingress, match, nft.LoadPort(p.Target), nft.DNAT(address))
	}
	reject(&filter, "the port is not published")
	s.chain(nft.BaseChain("published", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityMangle), filter)
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeDocker), translate)
	return s.Ruleset
}
