package balancer

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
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

// clientSpec returns the table for the clients on a network.
func clientSpec(services []catalog.Service) *spec {
	s := &spec{Services: balance.Services{Pools: catalog.Addresses(services)}}
	s.AddTo(&s.rules, "")
	return s
}

// meshSpec returns the published ports of the ingress network. Only the host has rules for them. before may be nil.
func meshSpec(n *statev1.Network, services []catalog.Service, before *spec) *spec {
	pools := catalog.Ports(services, n.Encrypted, cmp.Or(before, new(spec)).Pools)
	return &spec{Services: balance.Services{Pools: pools, Device: fmt.Sprint(ruleset.DevicePrefix, n.Vni), Subnet: convert.IPv4Subnet(n)}}
}

// taskSpec returns the table of a task with an address on the ingress network.
func taskSpec(address netip.Addr, published []*statev1.ServicePort) *spec {
	ports := make([]balance.Port, len(published))
	for i, p := range published {
		ports[i] = balance.Port{Protocol: byte(p.Protocol), Published: uint16(p.Published), Target: uint16(p.Target)}
	}
	return &spec{rules: *balance.Task(IngressInterface, address, ports)}
}
