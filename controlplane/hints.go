package controlplane

import (
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// SetHints replaces the further addresses at which this node looks for others. It fails if one is invalid. Outside a cluster it
// has no effect.
func (n *Node) SetHints(nodes []*overlaydv1.NodeHint) error {
	hints := make(map[string]peer.Hint, len(nodes))
	for _, x := range nodes {
		a, err := netip.ParseAddr(x.Address)
		a = a.Unmap()
		if err != nil || a.Zone() != "" || a.IsUnspecified() || a.IsMulticast() {
			return fmt.Errorf("%.60q is not the address of a host: give a unicast IP address without a port or a zone", x.Address)
		}
		hints[x.Id] = peer.Hint{Address: a, Manager: x.Manager}
	}
	if m := n.member.Load(); m != nil {
		m.peers.SetHints(hints)
	}
	return nil
}
