//go:build e2e

package interop

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// unequalHosts starts three hosts with a narrow path between h1 and h3, so h2 gets a larger MTU than h1. h2 runs the release of the
// sender. flags are those of the network.
func unequalHosts(t *testing.T, sender release, flags ...string) []*member {
	t.Helper()
	all, _ := places(t, lab.IPv4, 3, nil)
	all[1].release = sender
	for _, m := range all {
		m.start()
	}
	const narrow = `ip route add $(ip route get %s | head -1 | sed 's/ uid.*//') mtu 1400`
	shell(t, all[0].host, fmt.Sprintf(narrow, all[2].address()))
	shell(t, all[2].host, fmt.Sprintf(narrow, all[0].address()))
	join(t, all, 1)
	all[0].ctl(append([]string{"network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd00:42::/64"}, flags...)...)
	return all
}

func awaitUnequalMTUs(t *testing.T, server, client place) {
	t.Helper()
	settled(t, "a smaller MTU on h1 alone", func() (bool, string) {
		small, large := shellIn(t, server, "ip link show eth0"), shellIn(t, client, "ip link show eth0")
		return strings.Contains(small, "mtu 13") && strings.Contains(large, "mtu 14"), small + large
	})
}

// TestUnequalMTUs requires that the large packets of h2 reach h1, whose MTU is smaller.
func TestUnequalMTUs(t *testing.T) {
	root(t)
	old, err := buildFifth()
	linktest.Must(t, err)
	for _, c := range []struct {
		name   string
		sender release
		flags  []string
	}{
		{name: "plain"},
		{name: "encrypted", flags: []string{"--encrypted"}},
		{name: "from 0.5.0", sender: old},
	} {
		t.Run(c.name, func(t *testing.T) {
			containers := attach(t, unequalHosts(t, c.sender, c.flags...))
			meet(t, containers)
			server, client := containers[0], containers[1]
			awaitUnequalMTUs(t, server, client)

			// The first one comes before the client has learned the MTU, so h1 has to fragment it.
			for _, ping := range []string{
				"-M dont -s 3000 " + server.ip.String(),
				"-M want -s 1360 " + server.ip.String(),
				"-M want -s 1360 " + server.six(t).String(),
			} {
				settled(t, "a reply to ping "+ping, func() (bool, string) {
					text := shellIn(t, client, "ping -c 1 -W 1 "+ping+" || true")
					return strings.Contains(text, " 1 received"), text
				})
			}
		})
	}
}

// TestUnequalMTUsBehindServiceAddress sends large UDP datagrams to a replica on h1. The ICMP error quotes the replica's address, which
// the client's socket has never seen. IPv6 fails here: see docs/reference/limits.md.
func TestUnequalMTUsBehindServiceAddress(t *testing.T) {
	all := unequalHosts(t, release{}, "--service-addresses")
	server := newReplica(t, all[0], "server", "--alias", "web")
	client := newReplica(t, all[1], "client")
	newReplica(t, all[2], "bystander") // makes h3 a peer of the network
	awaitUnequalMTUs(t, server, client)

	web := resolved(t, client, "169.254.53.53", "web", dns.TypeA, 1)[0] + ":80"
	flow := pinned(t, client, "udp", web, "server")
	settled(t, "a reply to a large datagram for "+web, func() (bool, string) {
		got := whoAnswers(flow, make([]byte, 1360))
		return got == "server", got
	})
}
