package ipam

import (
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func TestWithIPv6(t *testing.T) {
	for subnet, want := range map[string]string{
		"fd00:1::/64":  "[10.42.0.130 fd00:1::8000:0:a2a:82]",
		"fd00:1::/61":  "[10.42.0.130 fd00:1:0:4::a2a:82]",
		"fd00:1::/95":  "[10.42.0.130 fd00:1::1:a2a:82]",
		"fd00:1::/96":  "[10.42.0.130]",
		"fd00:1::/120": "[10.42.0.130]",
	} {
		n := &statev1.Network{Subnets: []string{"10.42.0.0/24", subnet}}
		if got := fmt.Sprint(withIPv6(n, []string{"10.42.0.130"})); got != want {
			t.Errorf("%s: %s, want %s", subnet, got, want)
		}
		if got := withIPv6(n, nil); got != nil {
			t.Errorf("%s: without an IPv4 address it asks for %v", subnet, got)
		}
	}
}
