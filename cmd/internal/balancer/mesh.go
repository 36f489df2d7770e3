package balancer

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/vtep/nat"
)

// The routing mesh works as Docker's does. The host sends a connection to a task on the ingress network and keeps the
// published port, so firewall rules for that port keep their effect. The task's namespace translates the port.

// IngressInterface is the name of a task's interface on the ingress network.
const IngressInterface = "ingress0"

var loopback = netip.MustParsePrefix("127.0.0.0/8")

// meshSpec returns the host's table for the published ports.
func meshSpec(n *statev1.Network, services []catalog.Service) *spec {
	s := &spec{pools: map[target]pool{}, device: fmt.Sprint(nat.DevicePrefix, n.Vni), subnet: convert.IPv4Subnet(n)}
	for i := range services {
		p := poolOf(&services[i], true)
		if len(p.members) == 0 && !n.Encrypted {
			continue // Docker's own mesh serves the port until the first task is attached, or the host refuses
		}
		for _, port := range services[i].Ports {
			s.pools[target{protocol: byte(port.Protocol), port: uint16(port.Published)}] = p
		}
	}
	ipv4 := nft.OfFamily(s.subnet.Addr())
	var ports, outside, local, postrouting nft.Rules
	for i, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		match := slices.Concat(ipv4, nft.Protocol(protocol))
		s.balance(&ports, selector{[]string{"tcp", "udp"}[i], s.subnet.Addr(), match, nft.DestinationPort(), nftables.TypeInetService, func(t target) []byte {
			if t.protocol != protocol {
				return nil
			}
			return nft.U16(t.port)
		}})
	}
	outside.Add("", ipv4, nft.Not(nft.Destination(loopback.Addr()).Within(loopback)), nft.ToLocal(), nft.Jump("ports"))
	local.Add("", nft.ToLocal(), nft.Jump("ports"))
	postrouting.Add("replies have to pass this host", nft.Device(expr.MetaKeyOIFNAME, s.device), nft.AfterDNAT(), []expr.Any{&expr.Masq{FullyRandom: true}})
	s.chain(nftables.Chain{Name: "ports"}, ports)
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeDocker), outside)
	s.chain(nft.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeDocker), local)
	s.chain(nft.BaseChain("postrouting", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource), postrouting)
	return s
}

// taskSpec returns the table of a task with an address on the ingress network. Tasks of all stacks share that network, so
// only the published ports are open there.
func taskSpec(address netip.Addr, ports []*statev1.ServicePort) *spec {
	s, ingress := new(spec), nft.Device(expr.MetaKeyIIFNAME, IngressInterface)
	var translate, filter nft.Rules
	filter.Add("", nft.Not(ingress), nft.Verdict(expr.VerdictAccept))
	filter.Add("", nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), nft.Verdict(expr.VerdictAccept))
	filter.Add("a reset would end the connection", nft.ConntrackBits(expr.CtKeySTATE, expr.CtStateBitINVALID), []expr.Any{&expr.Counter{}}, nft.Verdict(expr.VerdictDrop))
	s.setTimeouts(&translate, taskHalfClosed, ingress)
	for _, p := range ports {
		match := slices.Concat(nft.OfFamily(address), nft.Protocol(byte(p.Protocol)), nft.DestinationPort().Is(nft.U16(uint16(p.Published))...))
		filter.Add("", match, nft.Verdict(expr.VerdictAccept))
		translate.Add("", ingress, match, nft.LoadPort(uint16(p.Target)), nft.DNAT(address))
	}
	reject(&filter, "the port is not published")
	s.chain(nft.BaseChain("published", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityMangle), filter)
	s.chain(nft.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeDocker), translate)
	return s
}
