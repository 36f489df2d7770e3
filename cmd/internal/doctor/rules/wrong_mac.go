package rules

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

var _ = onLosses(reason("OTHERHOST"), wrongMAC)

// wrongMAC reports packets that reach the right device with another MAC address. Switches also flood frames that are really for
// others, but these have other IP addresses too.
func wrongMAC(c *scene) {
	for l, b := range batches(c, 2, func(d *facts.KernelDrop) *facts.Link {
		l := c.in.Link(d.Device)
		hasMAC := func(o facts.Link) bool { return o.MAC == d.DestinationMAC }
		if l == nil || slices.ContainsFunc(c.in.Links, hasMAC) {
			return nil
		}
		if routes := l.VXLAN != nil && l.Master == 0 && c.containers[d.Destination] != nil; !routes && c.in.Owner(d.Destination) != l {
			return nil
		}
		return l
	}) {
		a := args{"device": l.Name, "mac": l.MAC, "wrong": b[0].DestinationMAC}
		found := cause.WrongMAC.With(a)
		if l.VXLAN != nil {
			found = tunnel{l, c.in}.fault(cause.WrongMACTunnel, a)
		}
		if !c.known(cause.WrongMAC, b) && !c.r.explained(cause.WrongMAC, cause.Check(hostfacts.AddressShared), cause.TunnelMAC) {
			c.add(c.weigh(b, false), found, b)
		}
	}
}
