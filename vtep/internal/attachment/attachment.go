package attachment

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/internal/egress"
)

// Attached is an attachment as it is now.
type Attached struct {
	ID, Name  string
	NetNS     string
	Interface string // the name that it has got
	MAC       addr.MAC
	Addresses []netip.Prefix
	Gateways  []netip.Addr
	Permit    addr.Permit
	Router    bool
	Published []egress.Port  // those of Attachment.Published that were free
	MTU       mtu.OverlayMTU // of the interface
	Problem   string         // what is not as it was asked for; "" when nothing is known against it
	Gone      bool           // the interface is gone, mostly with its container
}
