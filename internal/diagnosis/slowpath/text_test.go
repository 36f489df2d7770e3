package slowpath

import "testing"

func TestEveryIDHasItsOwnNameAndAText(t *testing.T) {
	taken := map[string]bool{"": true}
	for id := None + 1; id < NumIDs; id++ {
		if taken[id.String()] || (Reason{ID: id}).Text() == "" {
			t.Errorf("ID %d has %+v", id, texts[id])
		}
		taken[id.String()] = true
	}
}

func TestTextHasTheArguments(t *testing.T) {
	for want, r := range map[string]Reason{
		"gre1 is not an Ethernet, WireGuard or tun device":                       {ID: DeviceType, Device: "gre1"},
		"the uplink is not an Ethernet, WireGuard or tun device":                 {ID: DeviceType},
		"a firewall rule decides on each datagram: {device} %s":                  {ID: FirewallRule, Rule: "{device} %s"},
		"this host's firewall drops VXLAN of the peer (except for VNI 7, 9)":     {ID: FirewallDrop, Exempt: []uint32{7, 9}},
		"the lookup of the route or the IPsec policies fails: permission denied": {ID: LookupFailed, Error: "permission denied"},
	} {
		if got := r.Text(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
