//go:build e2e

package interop

import (
	"fmt"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestOperatorsSNAT loads an SNAT rule before overlayd's table, as at boot. It decides as soon as this release has replaced the
// table of 0.4.0, and when the table is new. 0.4.0 can take the table back.
func TestOperatorsSNAT(t *testing.T) {
	root(t)
	linktest.Need(t, "ip", "nft", "iptables-nft", "iptables-legacy")
	old, err := buildFourth()
	linktest.Must(t, err)
	all, _ := places(t, lab.IPv4, 1, nil)
	m, server := all[0], emptyContainer(t, "server")
	shell(t, m.host, "ip link add lan up type veth peer name lan netns "+server.name+`
		ip addr add 203.0.113.1/24 dev lan; ip addr add 2001:db8:9::1/64 dev lan nodad
		ip addr add 203.0.113.9/24 dev lan; ip addr add 2001:db8:9::9/64 dev lan nodad preferred_lft 0
		nft 'table inet own { chain out { type nat hook postrouting priority srcnat
			tcp dport 81 snat ip to 203.0.113.9; tcp dport 81 snat ip6 to 2001:db8:9::9; }; }'`)
	for port, backend := range map[int]string{82: "nft", 83: "legacy"} {
		shell(t, m.host, fmt.Sprintf(`iptables-%[1]s -t nat -A POSTROUTING -p tcp --dport %[2]d -j SNAT --to 203.0.113.9
			ip6tables-%[1]s -t nat -A POSTROUTING -p tcp --dport %[2]d -j SNAT --to 2001:db8:9::9`, backend, port))
	}
	shellIn(t, server, "ip link set lan up; ip addr add 203.0.113.2/24 dev lan; ip addr add 2001:db8:9::2/64 dev lan nodad")
	for port := 81; port <= 84; port++ {
		on(t, server, func() error { linktest.Serve(t, uint16(port)); return nil })
	}
	m.release = old
	m.start()
	join(t, all, 1)
	m.sh("network create blue --subnet 10.42.0.0/24,fd00:42::/64")
	c := script{t: t}.add(m, "blue", "mail", "")
	leavesFrom := func(last string, ports ...int) {
		t.Helper()
		for _, port := range ports {
			sees(t, c, fmt.Sprint("203.0.113.2:", port), "203.0.113."+last)
			sees(t, c, fmt.Sprint("[2001:db8:9::2]:", port), "2001:db8:9::"+last)
		}
	}
	leavesFrom("1", 81, 84)

	m.replace(release{})
	leavesFrom("9", 81, 82, 83)
	leavesFrom("1", 84)

	shell(t, m.host, "nft delete table inet overlayd-nat")
	leavesFrom("1", 84)
	leavesFrom("9", 81, 82, 83)

	m.replace(old)
	leavesFrom("1", 81, 84)
	shell(t, m.host, "! nft list chain inet overlayd-nat masquerade_egress")
}
