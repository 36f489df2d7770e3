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

// WithoutGateway says what a host loses without its gateway interface.
func WithoutGateway(bridgeMode bool) string {
	if bridgeMode {
		return "this host does not reach the containers"
	}
	return "containers of this host have no egress"
}

// BlocksSubnets reports whether hosts keep packets for a network's subnets off their default routes, where they would be in clear text.
// Hosts send none to a network that Docker created, except in bridge mode.
func BlocksSubnets(n *statev1.Network) bool {
	return n.GetEncrypted() && (n.Docker == nil || InBridgeMode(n))
}

// Aliases returns the aliases of an endpoint that outlast its container, for listings and policies. It leaves out what only DNS needs: a
// Docker container's short ID, and a task's name. If a host name looks like an ID too, both stay.
func Aliases(e *statev1.Endpoint) []string {
	c := e.GetContainer()
	if c.GetName() == "" {
		return e.GetAliases()
	}
	name := strings.ToLower(c.Name)
	var ids []string
	for _, alias := range e.Aliases {
		if IsShortID(alias) && alias != name && !slices.Contains(c.Services, alias) && !slices.Contains(ids, alias) {
			ids = append(ids, alias)
		}
	}
	return slices.DeleteFunc(slices.Clone(e.Aliases), func(alias string) bool {
		return len(ids) == 1 && alias == ids[0] || c.Task != "" && alias == name
	})
}

// IsShortID reports whether a name has the form of a container's default host name: the first 12 digits of its ID.
func IsShortID(name string) bool {
	return len(name) == 12 && strings.Trim(name, "0123456789abcdef") == ""
}

// Title returns the name by which users know an endpoint.
func Title(e *statev1.Endpoint) string {
	return cmp.Or(e.GetName(), e.GetContainer().GetName(), e.GetId())
}
