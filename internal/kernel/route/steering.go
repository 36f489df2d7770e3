//go:build linux

package route

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

const (
	// SteeringTable has a route by the allowed underlay to each node whose best route leaves it.
	SteeringTable = 110998
	// UnsteeredMark is the bit of a packet's mark that exempts it from SteeringTable. A lookup with it shows whether the table is still
	// needed. The replies of published ports have this bit too.
	UnsteeredMark = 0x0800_0000
)

// Steered is a route to one address by a given interface.
type Steered struct {
	Dst, Src netip.Addr
	Gateway  netip.Addr // zero = on-link; it may be of the other family
	Index    int        // of the interface
	MTU      int        // of the route, in bytes; 0 = the interface's
}

// Alternative is the best route of the host by one interface.
type Alternative struct {
	Steered
	Prefix netip.Prefix
	Metric uint32
}

// By returns the route that a Flow would take if only the interface with this index had routes. It ignores SteeringTable. ok is false
// if there is no such route, or if a copy of it would lack its encapsulation.
func By(f Flow, index int) (_ Alternative, ok bool) {
	c := new(rtnl.Conn)
	defer c.Close()
	f.mark = UnsteeredMark
	got, key, err := match(c, f, index)
	if err == nil && got != index { // IPv6 insists on the interface only without a source
		f.Src = netip.Addr{}
		got, key, err = match(c, f, index)
	}
	if err != nil || got != index {
		return Alternative{}, false
	}
	sent, sentErr := ask(c, f, index, 0)
	entry, entryErr := ask(c, f, index, unix.RTM_F_FIB_MATCH)
	if sentErr != nil || entryErr != nil {
		return Alternative{}, false
	}
	steered := Steered{Dst: f.Dst, Gateway: sent.Router(), Index: index, MTU: entry.MTU}
	return Alternative{Steered: steered, Prefix: key.Dst, Metric: entry.Metric}, !entry.Encap
}
