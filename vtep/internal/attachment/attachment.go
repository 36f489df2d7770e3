package attachment

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/internal/egress"
)

// Attached is the current state of an attachment.
type Attached struct {
	ID, Name  string
	NetNS     string
	Interface string // actual interface name
	MAC       addr.MAC
	Addresses []netip.Prefix
	Gateways  []netip.Addr
	Permit    addr.Permit
	Router    bool
	Published []egress.Port  // those of Attachment.Published that were free
	MTU       mtu.OverlayMTU // of the interface
	Problem   string         // deviation from the desired state; "" if none is known
	Gone      bool           // the interface is gone, usually with its container
}
