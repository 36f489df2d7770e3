//go:build e2e

package interop

import (
	"fmt"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestContainersFollowTheUplink checks the gso_max_size of running containers. It is larger while the fast path takes their GSO
// packets, and never on an encrypted network.
func TestContainersFollowTheUplink(t *testing.T) {
	linktest.Need(t, "ip", "ethtool")
	hosts, _ := members(t, lab.IPv6, 2, nil)
	join(t, hosts, 1)
	m := hosts[0]
	m.sh("network create %s --subnet 10.42.0.0/24", network)
	m.sh("network create vault --subnet 10.43.0.0/24 --encrypted")
	c := attach(t, hosts)[0]
	m.sh("endpoint add vault --netns %s --interface eth1", c.name)
	for i, size := range []int{64000, 65536} { // only the change of the offload causes an event
		shell(t, m.host, fmt.Sprint("ip link set eth0 gso_max_size ", size))
		shell(t, m.host, "ethtool -K eth0 tx-udp_tnl-segmentation "+[]string{"off", "on"}[i])
		awaitShell(t, c, "ip -d link show eth0", fmt.Sprint("gso_max_size ", size-85))
		awaitShell(t, c, "ip -d link show eth1", "gso_max_size 61082")
	}
}
