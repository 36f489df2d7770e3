package ipam

import (
	"context"
	"net/netip"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Docker gives a container the first free address, so one that restarts usually keeps its own. Programs rely on that: nginx resolves a
// name only once. The managers instead reuse an address as late as possible. So in bridge mode, where no service address hides the
// change, a host asks for the first free address after a starting point of its own.

// stableAttempts limits the races that a container loses before the managers choose its address. A host reserves its spare endpoints
// from the same starting point, while its first containers start.
const stableAttempts = 2 * Spares

// addEndpoint asks the managers for the endpoint of a container.
func (a *Allocator) addEndpoint(ctx context.Context, add *statev1.AddEndpoint) (*statev1.Result, error) {
	n := a.cp.Tables().Network(add.Network)
	if convert.InBridgeMode(n) && len(add.Ips) == 0 {
		res, err := a.addAtFirstFree(ctx, n, add)
		conflict := convert.Refused(err, statev1.Error_KIND_EXISTS, "")
		if !conflict && !convert.Refused(err, statev1.Error_KIND_EXHAUSTED, "") {
			return res, err
		}
	}
	add.Mac = MACOf(add)
	return a.Propose(ctx, add.Network, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
}

// addAtFirstFree asks for the first free address, and for the next one if another request was faster. The replica shows that
// request by the time of the refusal.
func (a *Allocator) addAtFirstFree(ctx context.Context, n *statev1.Network, add *statev1.AddEndpoint) (*statev1.Result, error) {
	for attempt := 1; ; attempt++ {
		stable := proto.CloneOf(add)
		stable.Ips = withIPv6(n, a.highAddress(n, add.Node, spareQuarter))
		stable.Mac = MACOf(stable)
		res, err := a.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: stable}})
		anotherWasFaster := convert.Refused(err, statev1.Error_KIND_EXISTS, "add_endpoint.ips")
		if !anotherWasFaster || attempt == stableAttempts {
			return res, err
		}
	}
}

// withIPv6 appends an IPv6 address that follows from an IPv4 address, if the network has room for that. It is in the upper half of its
// subnet, because the engine that created the network assigns from the start.
func withIPv6(n *statev1.Network, ips []string) []string {
	const longestPrefix = 128 - 32 - 1 // leaves the IPv4 address and the bit of the upper half
	for _, subnet := range convert.Prefixes(n.Subnets) {
		if len(ips) != 1 || !subnet.Addr().Is6() || subnet.Bits() > longestPrefix {
			continue
		}
		address := subnet.Addr().As16()
		address[subnet.Bits()/8] |= 0x80 >> (subnet.Bits() % 8)
		copy(address[12:], netip.MustParseAddr(ips[0]).AsSlice())
		return append(ips, netip.AddrFrom16(address).String())
	}
	return ips
}
