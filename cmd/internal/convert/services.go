package convert

import (
	"cmp"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// ServiceRules is the cluster version that introduced services, the names of containers and the networks that Docker creates.
const ServiceRules = 4

// BridgeModeRules is the cluster version that introduced Docker's networks in bridge mode.
const BridgeModeRules = 8

// InBridgeMode reports whether Docker has created a network with the option overlayd.mode=bridge. n may be nil.
func InBridgeMode(n *statev1.Network) bool { return n.GetDocker().GetBridgeMode() }

// HasGateways reports whether hosts have a gateway interface on a network. The containers of a network that Docker created use its own
// bridge for egress, so there the hosts have one only in bridge mode, for their own connections.
func HasGateways(n *statev1.Network) bool { return n.GetWayOut() && n.Docker == nil || InBridgeMode(n) }

// KeepsGateways reports whether a host has its gateway interface on a network also without a container there.
func KeepsGateways(n *statev1.Network) bool { return n.GetIngress() || InBridgeMode(n) }

// BlocksSubnets reports whether hosts keep packets for a network's subnets off their default routes, where they would be in clear text.
// Hosts send none to a network that Docker created, except in bridge mode.
func BlocksSubnets(n *statev1.Network) bool {
	return n.GetEncrypted() && (n.Docker == nil || InBridgeMode(n))
}

// Aliases returns the aliases of an endpoint that users have chosen. It leaves out the short ID of a Docker container.
func Aliases(e *statev1.Endpoint) []string {
	c := e.GetContainer()
	return slices.DeleteFunc(slices.Clone(e.GetAliases()), func(alias string) bool {
		chosen := c.GetName() == "" || strings.EqualFold(alias, c.GetName()) || slices.Contains(c.GetServices(), alias)
		return !chosen && len(alias) == ShortIDLength && strings.Trim(alias, "0123456789abcdef") == ""
	})
}

// ShortIDLength is the number of digits of a container's ID that Docker makes its default host name.
const ShortIDLength = 12

// Title returns the name by which users know an endpoint.
func Title(e *statev1.Endpoint) string {
	return cmp.Or(e.GetName(), e.GetContainer().GetName(), e.GetId())
}
