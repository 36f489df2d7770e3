package rules

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	return strings.HasPrefix(d.Reason, "VXLAN_") ||
		reason(kerneldrops.NoSocket, "NO_TX_TARGET", "LOCAL_MAC")(d) ||
		unspecifiedIn(d, "vxlan_rcv", "vxlan_xmit")
}, vxlanDrop)

// vxlanDrop reports what the VXLAN devices of other programs refuse, and VXLAN that comes to the wrong port.
func vxlanDrop(c *scene) {
	tunnels := allTunnels(c.Snapshot)
	if len(tunnels) == 0 {
		return
	}
	var ports, vnis []string
	for _, t := range tunnels {
		ports, vnis = append(ports, fmt.Sprint(t.VXLAN.Port)), append(vnis, fmt.Sprint(t.VXLAN.VNI))
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	for found, b := range c.byCause(3, func(d *facts.KernelDrop) cause.Cause { return c.vxlanFault(d, ports, vnis) }) {
		if !c.r.explained(cause.VXLANDrop, cause.TunnelFDB, cause.TunnelNeighbor, cause.TunnelMAC, cause.TunnelDown) {
			c.add(c.weigh(b, false), found, b)
		}
	}
}

// vxlanFault returns the cause of a drop, or the zero value if the drop is harmless or overlayd's. ports and vnis are those of the
// other programs' VXLAN devices.
func (c *scene) vxlanFault(d *facts.KernelDrop, ports, vnis []string) cause.Cause {
	l := c.in.Link(d.Device)
	onVXLAN := l != nil && l.VXLAN != nil
	if c.own(d) || onVXLAN && l.VXLAN.Own {
		return cause.Cause{}
	}
	lasting := d.Last.Sub(d.First) >= time.Second
	noRemote := d.Reason == "NO_TX_TARGET" || d.Reason == "VXLAN_NO_REMOTE" || d.Function == "vxlan_xmit"
	switch {
	case d.Reason == kerneldrops.NoSocket:
		likelyVTEP := c.Remotes[d.Source] != nil || d.Count >= 3 && lasting
		if c.host && !c.tunnelled(d) && likelyVTEP {
			return cause.VXLANDropPort.With(args{"ports": printable.List(ports)})
		}
	case onVXLAN && noRemote:
		// Other packets are the rest of a stopped container's traffic.
		if d.EtherType != unix.ETH_P_ARP && mayOpenFlow(d) {
			return tunnel{l, c.in}.fault(cause.VXLANDropFDB, nil)
		}
	case d.Reason == "NO_TX_TARGET": // a bridge without other ports
	case d.Reason == "VXLAN_VNI_NOT_FOUND":
		// Swarm sends for a moment longer than the receiver keeps a network.
		if lasting {
			return cause.VXLANDropVNI.With(args{"vnis": printable.List(vnis)})
		}
	default:
		return cause.VXLANDrop.With(args{"meaning": kerneldrops.Explain(d.Reason, d.Function).Text})
	}
	return cause.Cause{}
}
