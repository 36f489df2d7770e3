package nat

import (
	"net/netip"

	"github.com/overlayd/overlayd/internal/netfilter/forward"
)

// Obstacles lists the chains of other programs that drop packets which the host routes for containers, each with a fix.
// It reads nftables and both backends of iptables.
//
// Deprecated: Use the method Obstacles of vtep.VTEP, which knows the subnets of the networks.
func Obstacles() ([]string, error) {
	return forward.GatewayObstacles(forward.Gateway{Device: forward.AnyGateway})
}

// RoutedObstacles is Obstacles for a host that routes between the containers in its blocks and a device.
//
// Deprecated: Use the method Obstacles of vtep.VTEP.
func RoutedObstacles(device string, blocks []netip.Prefix) ([]string, error) {
	return forward.RoutedObstacles(forward.Routed{Device: device, Blocks: blocks})
}

// BridgeObstacles lists the chains of other programs that drop packets between the ports of a bridge of this host, each with a
// fix. There are none unless br_netfilter passes the bridge's packets to the packet filter.
//
// Deprecated: The Problem of a vtep.NetworkStatus has them.
func BridgeObstacles(bridge string) ([]string, error) { return forward.BridgeObstacles(bridge) }
