package balancer

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/nft"
)

// IngressInterface is the name of a task's interface on the ingress network.
const IngressInterface = "ingress0"

// spec is the desired state of one table. It is immutable, so all containers of a network share it.
type spec struct {
	balance.Services
	rules nft.Ruleset
}

func poolOf(s *catalog.Service, v4 bool) (p balance.Pool) {
	p.Backends = slices.DeleteFunc(s.Backends(), func(a netip.Addr) bool { return a.Is4() != v4 })
	for _, r := range s.Replicas {
		p.Members = append(p.Members, convert.Addrs(r.Ips)...)
	}
	return p
}

// clientSpec returns the table for the clients on a network.
func clientSpec(services []catalog.Service) *spec {
	s := &spec{Services: balance.Services{Pools: map[balance.Target]balance.Pool{}}}
	for i := range services {
		for _, ip := range services[i].IPs {
			s.Pools[balance.Target{Address: ip}] = poolOf(&services[i], ip.Is4())
		}
	}
	s.AddTo(&s.rules, "")
	return s
}

// meshSpec returns the published ports of the ingress network. Only the host has rules for them.
func meshSpec(n *statev1.Network, services []catalog.Service) *spec {
	s := balance.Services{Pools: map[balance.Target]balance.Pool{}, Device: fmt.Sprint(ruleset.DevicePrefix, n.Vni), Subnet: convert.IPv4Subnet(n)}
	for i := range services {
		p := poolOf(&services[i], true)
		if len(p.Members) == 0 && !n.Encrypted {
			continue // Docker's own mesh serves the port until the first task is attached, or the host refuses
		}
		for _, port := range services[i].Ports {
			s.Pools[balance.Target{Protocol: byte(port.Protocol), Port: uint16(port.Published)}] = p
		}
	}
	return &spec{Services: s}
}

// taskSpec returns the table of a task with an address on the ingress network.
func taskSpec(address netip.Addr, published []*statev1.ServicePort) *spec {
	ports := make([]balance.Port, len(published))
	for i, p := range published {
		ports[i] = balance.Port{Protocol: byte(p.Protocol), Published: uint16(p.Published), Target: uint16(p.Target)}
	}
	return &spec{rules: *balance.Task(IngressInterface, address, ports)}
}
