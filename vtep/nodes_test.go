package vtep

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// A node whose identifying address is of an unavailable family is reached at another address, with or without probes.
// It keeps its identity.
func TestNodeNamedInAnotherFamily(t *testing.T) {
	for _, disable := range [][]string{nil, {FeaturePathProbes}} {
		t.Run(fmt.Sprint("without ", disable), func(t *testing.T) {
			r := newRouted(t, 1400)
			four, six := underlays["IPv4"], underlays["IPv6"]
			names := [2]netip.Addr{four[0], six[1]}
			of := [2][]netip.Addr{{four[0]}, {six[1], four[1]}}
			want := 1350
			if disable != nil {
				want = 1450
			}
			var hosts [2]*host
			for i := range hosts {
				r.enter(t, i)
				h := startHost(t)
				h.start(Config{Underlay: Underlay{Addresses: of[i]}, Disable: disable})
				n := blue(i, "IPv4")
				n.Peers = names[1-i : 2-i]
				if i == 0 {
					if a := h.ask(request{Op: "add", Network: &n}); a.Field != "peers[0]" || !strings.Contains(a.Err, "none of that family") {
						t.Errorf("a peer of which nothing is known: %s error of %q: %s", a.Kind, a.Field, a.Err)
					}
				}
				h.must(request{Op: "set keys", Node: &Node{Address: names[i]}, Keys: [][]byte{bytes.Repeat([]byte{7}, 32)}})
				h.must(request{Op: "set node", Node: &Node{Address: names[1-i], Candidates: of[1-i]}})
				h.must(request{Op: "add", Network: &n})
				h.must(request{Op: "set peers", Name: "blue", Peers: n.Peers})
				hosts[i] = h
			}
			for i, h := range hosts {
				linktest.Await(t, fmt.Sprintf("path of host %d", i), func() bool {
					at := h.path()
					return at.Peer == names[1-i] && at.Remote == four[1-i] && at.Local == four[i] && at.Settled && int(h.network().MTU) == want
				})
				if c := h.tell("paths").Probes; c.Ignored[pathmtu.IgnoreWrongNode] != 0 || c.ProbesAcked == 0 && disable == nil {
					t.Errorf("host %d: %+v", i, c)
				}
				if text := h.tell("log").Text; strings.Contains(text, "mtu=1430") || strings.Contains(text, "mtu=1330") {
					t.Errorf("host %d took the path for one of IPv6 in between:\n%s", i, text)
				}
			}
			r.exchange(t, overlay, 1300)
			// A removed node is reported as unreachable. It stops first, because its next probe would reveal its address again.
			hosts[1].tell("stop")
			hosts[0].must(request{Op: "remove node", Node: &Node{Address: six[1]}})
			linktest.Await(t, "problem", func() bool { return strings.Contains(hosts[0].path().Problem, "no IPv6 address") })
		})
	}
}

// On a path too narrow for IPv6, a TAP starts with only its IPv4 addresses. It gets the IPv6 addresses when the MTU
// grows.
func TestIPv6ComesWhenThereIsRoom(t *testing.T) {
	p := newPair(t)
	p.enter(t, 0)
	linktest.Must(t, link.SetMTU("eth0", 1300))
	h := p.startAt(t, 0, Config{Networks: []Network{blue(0, "IPv4")}})
	has := func() (out []netip.Addr) {
		list, err := entire(func() ([]netlink.Addr, error) {
			return netlink.AddrList(linktest.Device(t, "blue0"), netlink.FAMILY_ALL)
		})
		linktest.Must(t, err)
		for _, a := range list {
			if ip, _ := netip.AddrFromSlice(a.IP); !ip.IsLinkLocalUnicast() {
				out = append(out, ip.Unmap())
			}
		}
		return out
	}
	if got := has(); h.network().MTU != 1250 || !slices.Equal(got, []netip.Addr{overlay(0)}) {
		t.Errorf("MTU of %d, addresses %v", h.network().MTU, got)
	}
	if text := h.tell("log").Text; strings.Count(text, "too small for IPv6") != 1 {
		t.Errorf("the log does not say so once:\n%s", text)
	}
	linktest.Must(t, link.SetMTU("eth0", 1500))
	linktest.Await(t, "both addresses", func() bool { return slices.Equal(has(), []netip.Addr{overlay(0), overlay6(0)}) })
}

// Interfaces keep their MTU until a search from a new local address has settled.
func TestInterfacesFollowOnlyWhatIsSettled(t *testing.T) {
	r := newRouted(t, 1400)
	hosts := r.startBoth(t, "IPv4")
	r.settled(t, hosts, "IPv4", 1400)
	ends, second := underlays["IPv4"], netip.MustParseAddr("192.0.2.11")
	r.enter(t, 0)
	linktest.Must(t, link.AddAddress("eth0", netip.PrefixFrom(second, 32)))
	r.inRouter(t, func() { addRoute(t, wireTo(0), second, netip.Addr{}) })
	r.enter(t, 1)
	addRoute(t, "eth0", second, routerOf["IPv4"])
	hosts[1].must(request{Op: "set node", Node: &Node{Address: ends[0], Candidates: []netip.Addr{ends[0], second}}})
	r.enter(t, 0)
	linktest.Must(t, netlink.RouteReplace(&netlink.Route{
		LinkIndex: linktest.Device(t, "eth0").Attrs().Index, Dst: &net.IPNet{IP: ends[1].AsSlice(), Mask: net.CIDRMask(32, 32)},
		Gw: routerOf["IPv4"].AsSlice(), Src: second.AsSlice(), Flags: int(netlink.FLAG_ONLINK),
	}))
	linktest.Await(t, "path from the second address", func() bool {
		at := hosts[0].path()
		return at.Local == second && at.Settled && at.PathMTU == 1400 && hosts[0].network().MTU == 1350
	})
	if text := hosts[0].tell("log").Text; strings.Contains(text, "mtu=1450 was=") {
		t.Errorf("the interfaces went up and down:\n%s", text)
	}
}
