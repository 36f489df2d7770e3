package peer

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

func TestCallsStayOnTheAllowedUnderlay(t *testing.T) {
	vpn, checks := netip.MustParsePrefix("203.0.113.0/24"), 0
	d := &Directory{Replica: state.NewReplica(), Underlay: func(addresses []netip.Addr) error {
		checks++
		if !vpn.Contains(addresses[0]) {
			return errors.New("it is outside")
		}
		return nil
	}}
	n := &statev1.Node{Id: "other", Addresses: []string{"203.0.113.2"}, ControlPort: 7789}
	for _, from := range []string{"203.0.113.3:40000", "203.0.113.3:40001", "198.51.100.1:40000"} {
		d.CalledFrom(n.Id, from)
	}
	if got, want := d.Ports(n, n.ControlPort), []string{"203.0.113.2:7789", "203.0.113.3:7789"}; !slices.Equal(got, want) {
		t.Errorf("it calls %v, want %v", got, want)
	}
	if checks != 2 {
		t.Errorf("it has read the routes %d times for 2 addresses", checks)
	}
}
