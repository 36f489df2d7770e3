//go:build e2e

package ruleset

import (
	"net"
	"reflect"
	"strings"
	"testing"

	lookup "github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestSteering(t *testing.T) {
	linktest.Need(t, "ip")
	if !linktest.Alone(t) {
		return
	}
	for i, name := range []string{"cable", "wlan"} {
		shell(t, `ip link add %[1]s up type veth peer name far%[2]d; ip link set far%[2]d up
			ip address add 192.0.2.%[2]d/24 dev %[1]s metric %[2]d; ip address add 2001:db8::%[2]d/64 dev %[1]s metric %[2]d nodad
			ip route add 198.51.100.0/25 via 192.0.2.254 dev %[1]s metric %[2]d mtu 1400
			ip route add 198.51.100.128/25 via inet6 fe80::1 dev %[1]s metric %[2]d
			ip route add 2001:db8:1::/64 via 2001:db8::fe dev %[1]s metric %[2]d
			ip route add 2001:db8:2::/64 via fe80::1 dev %[1]s metric %[2]d`, name, i+1)
	}
	shell(t, "ip route add 203.0.113.0/24 dev cable; ip route add 2001:db8:3::/64 dev cable")
	wlan, err := net.InterfaceByName("wlan")
	linktest.Must(t, err)
	s := Steering{Sources: addrs("192.0.2.2", "2001:db8::2"), UDP: []uint16{7790}, TCP: []uint16{7789}}
	for _, peer := range addrs("192.0.2.9", "198.51.100.9", "198.51.100.200", "2001:db8::9", "2001:db8:1::9", "2001:db8:2::9") {
		src := s.Sources[0]
		if peer.Is6() {
			src = s.Sources[1]
		}
		found, ok := lookup.By(lookup.Flow{Src: src, Dst: peer}, wlan.Index)
		if !ok {
			t.Fatalf("no route to %v by wlan", peer)
		}
		found.Src = src
		s.Routes = append(s.Routes, found.Steered)
	}
	for i, peer := range addrs("203.0.113.9", "2001:db8:3::9") {
		if found, ok := lookup.By(lookup.Flow{Src: s.Sources[i], Dst: peer}, wlan.Index); ok {
			t.Errorf("wlan has no route to %v, but got %+v", peer, found)
		}
	}
	leaves := func(query, want string) {
		t.Helper()
		if got := shell(t, "ip route get %s", query); !strings.Contains(got, want) {
			t.Errorf("%s: %s; want %s", query, got, want)
		}
	}
	a := newApplier(t)
	for _, change := range []string{"true", "ip route add default dev cable table 7; ip rule add table 7", "ip route flush table 110998"} {
		shell(t, "%s", change)
		linktest.Must(t, a.SetSteering(s))
		for _, r := range s.Routes {
			leaves(r.Dst.String()+" from "+r.Src.String(), "dev wlan")
			leaves(r.Dst.String()+" ipproto tcp dport 7789", "src "+r.Src.String())
			leaves(r.Dst.String()+" ipproto tcp dport 22", "dev cable")
			var conn rtnl.Conn
			index, _, err := lookup.Match(&conn, lookup.Flow{Src: r.Src, Dst: r.Dst})
			conn.Close()
			if err != nil || index == wlan.Index {
				t.Errorf("Match does not see the host's own route to %v: %v", r.Dst, err)
			}
		}
	}
	leaves("198.51.100.9 from 192.0.2.2", "mtu 1400")
	leaves("198.51.100.200 from 192.0.2.2", "fe80::1")

	// Each write wakes the daemon, so a second pass must find nothing to do.
	have, foreign, err := readRouting(true)
	linktest.Must(t, err)
	var want routing
	want.steer(&s, foreign.steeringPriority)
	if c := diffRouting(have, want, allParts); !reflect.DeepEqual(c, routingChange{}) {
		t.Errorf("a second pass changes %+v", c)
	}
	for _, remove := range []func() error{RemoveRoutes, func() error { return newApplier(t).SetSteering(Steering{}) }} {
		linktest.Must(t, a.SetSteering(s), remove())
		if got := shell(t, "ip rule; ip -6 rule; ip route show table all"); strings.Contains(got, "110998") {
			t.Errorf("left behind:\n%s", got)
		}
	}
}
