package peers

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// A former node may keep its TLS connection for a moment. Its frames must not pass for those of a member.
func TestNameOfAConnection(t *testing.T) {
	member := netip.MustParseAddr("192.0.2.2")
	var table Table
	if got := table.NameOf(2); got != addr.Placeholder(2) {
		t.Errorf("without hubs, node 2 is %v", got)
	}
	table.connections.index.Store(&nodeIndex{names: map[uint64]netip.Addr{2: member}})
	for node, want := range map[uint64]netip.Addr{2: member, 3: addr.Placeholder(3)} {
		if got := table.NameOf(node); got != want {
			t.Errorf("node %d is %v, want %v", node, got, want)
		}
	}
}
