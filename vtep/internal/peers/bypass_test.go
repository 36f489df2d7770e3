package peers

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

func TestOffloadSizeFollowsMostPeers(t *testing.T) {
	peer := netip.MustParseAddr("192.0.2.2")
	fast := &tables.Route{Peer: peer, MaxPacket: 65535}
	for name, tt := range map[string]struct {
		routes []*tables.Route
		want   int
	}{
		"no peers":             {nil, 0},
		"one of three is down": {[]*tables.Route{fast, nil, fast}, 65471},
		"half are slow":        {[]*tables.Route{fast, nil}, 0},
	} {
		if got := offloadSize(tt.routes); got != tt.want {
			t.Errorf("%s: %d, want %d", name, got, tt.want)
		}
	}
}
