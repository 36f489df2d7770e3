package convert

import (
	"cmp"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// ServiceRules is the cluster version that introduced services, the names of containers and the networks that Docker creates.
const ServiceRules = 4

// HasGateways reports whether hosts have a gateway interface on a network. On a network that Docker created, they have no
// address and no route: Docker may assign any address there, and its containers use its own bridge for egress.
func HasGateways(n *statev1.Network) bool { return n.GetWayOut() && n.Docker == nil }

// Title returns the name by which users know an endpoint.
func Title(e *statev1.Endpoint) string {
	return cmp.Or(e.GetName(), e.GetContainer().GetName(), e.GetId())
}
