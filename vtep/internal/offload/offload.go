package offload

import "github.com/safchain/ethtool"

// SegmentTunnels turns off the tunnel offloads of a container's interface, so that its kernel segments two kinds of GSO packets. Those
// of the container's own tunnels cannot be encapsulated by the fast path. Those that it forwards may still have the tunnel GSO type
// with which they arrived, and would confuse a network card. Other traffic keeps its offloads.
func SegmentTunnels(device string) error {
	return change(device, map[string]bool{
		"tx-udp_tnl-segmentation": false, "tx-udp_tnl-csum-segmentation": false,
		"tx-gre-segmentation": false, "tx-gre-csum-segmentation": false,
		"tx-ipxip4-segmentation": false, "tx-ipxip6-segmentation": false,
	})
}

// SegmentUDP makes the kernel segment each UDP GSO packet before the device sends it.
func SegmentUDP(device string) error {
	return change(device, map[string]bool{"tx-udp-segmentation": false})
}

func change(device string, features map[string]bool) error {
	tool, err := ethtool.NewEthtool()
	if err != nil {
		return err
	}
	defer tool.Close()
	return tool.Change(device, features)
}
