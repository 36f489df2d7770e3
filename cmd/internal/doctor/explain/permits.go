package explain

import (
	"bytes"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
)

// allowed returns the endpoints of a network that may use a floating address.
func (x *Explainer) allowed(network string, a netip.Addr) []*statev1.Endpoint {
	return slices.DeleteFunc(x.Cluster.Tables().Endpoints(network, ""), func(e *statev1.Endpoint) bool {
		return isHost(e) || !convert.Contains(convert.Prefixes(e.AllowAddresses), a)
	})
}

// holder returns the endpoint that gets the frames for a floating address, with that as its only address. It returns nil if that is
// not known. mac is the destination of those frames, or the broadcast address if the client has yet to ask.
func holder(allowed []*statev1.Endpoint, a netip.Addr, mac addr.MAC) *statev1.Endpoint {
	for _, e := range allowed {
		if bytes.Equal(e.Mac, mac[:]) || len(allowed) == 1 && mac == addr.Broadcast {
			e = proto.CloneOf(e)
			e.Ips = []string{a.String()}
			return e
		}
	}
	return nil
}

// registered reports whether an address is one of a container's own.
func registered(c *vtep.Attached, a netip.Addr) bool {
	return slices.ContainsFunc(c.Addresses, func(p netip.Prefix) bool { return p.Addr() == a })
}

// maySendFrom reports whether the source check lets a container use an address.
func maySendFrom(c *vtep.Attached, a netip.Addr) bool {
	routes := c.Permit.Router && !convert.Contains(c.Addresses, a)
	return registered(c, a) || convert.Contains(c.Permit.Addresses, a) || routes
}
