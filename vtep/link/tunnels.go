//go:build linux

package link

import "github.com/safchain/ethtool"

// segmentTunnels turns off the tunnel offloads of a container's interface, so that the container's kernel segments the packets
// of its own tunnels. The fast path cannot encapsulate such a GSO packet, and without the daemon nothing else does. Other
// traffic keeps its offloads. It is best effort, because only that case depends on it.
func segmentTunnels(device string) {
	tool, err := ethtool.NewEthtool()
	if err != nil {
		return
	}
	defer tool.Close()
	_ = tool.Change(device, map[string]bool{
		"tx-udp_tnl-segmentation": false, "tx-udp_tnl-csum-segmentation": false,
		"tx-gre-segmentation": false, "tx-gre-csum-segmentation": false,
		"tx-ipxip4-segmentation": false, "tx-ipxip6-segmentation": false,
	})
}
