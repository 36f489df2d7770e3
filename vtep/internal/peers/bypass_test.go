package peers

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

func TestOffloadSizeFollowsMostPeers(t *testing.T) {
	peer := netip.MustParseAddr("192.0.2.2")
	offloaded, plain := &tables.Route{Peer: peer, MaxPacket: 65535}, &tables.Route{Peer: peer}
	for name, tt := range map[string]struct {
		routes []*tables.Route
		want   int
	}{
		"no peers":             {nil, 0},
		"one of three is down": {[]*tables.Route{offloaded, nil, offloaded}, 65471},
		"half lack offload":    {[]*tables.Route{offloaded, plain}, 0},
	} {
		if got := offloadSize(tt.routes); got != tt.want {
			t.Errorf("%s: %d, want %d", name, got, tt.want)
		}
	}
}
