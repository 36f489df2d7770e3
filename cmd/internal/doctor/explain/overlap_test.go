package explain

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

func TestForeignRoute(t *testing.T) {
	devices := []string{"eth0", "ovh-1", "eth1", "tun0"}
	by := func(prefix string, index int) route.Entry {
		return route.Entry{Key: route.Key{Dst: netip.MustParsePrefix(prefix)}, Hops: []route.Hop{{Index: index}}}
	}
	uplink, own, lan, vpn := by("0.0.0.0/0", 0), by("10.42.0.0/24", 1), by("10.42.0.0/24", 2), by("10.42.0.0/16", 3)
	for want, entries := range map[string][]route.Entry{
		"":     {uplink, own},
		"eth1": {uplink, own, lan, vpn},
		"tun0": {own, vpn},
	} {
		if _, got := foreignRoute(entries, func(i int) string { return devices[i] }); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
