//go:build linux

package link

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The test of package vxlans is here because that package's layer may not import linktest.
func TestVXLANDevicesAreFoundByTheirSocket(t *testing.T) {
	linktest.Lock(t)
	away, foreign := linktest.New(t), linktest.New(t)
	linktest.New(t) // the host
	there, err := netlink.NewHandleAt(away)
	linktest.Must(t, err)
	defer there.Close()
	third, err := netlink.NewHandleAt(foreign)
	linktest.Must(t, err)
	defer third.Close()
	device := func(name string, d netlink.Vxlan) *netlink.Vxlan {
		d.LinkAttrs = netlink.NewLinkAttrs()
		d.Name = name
		return &d
	}

	aliased := device("holder", netlink.Vxlan{VxlanId: 9, Port: 4789})
	docker := device("vxlan0", netlink.Vxlan{VxlanId: 4096, Port: 4789, Proxy: true, L2miss: true, L3miss: true})
	moved := device("vxlan1", netlink.Vxlan{VxlanId: 5, Port: 4790, GBP: true})
	for _, d := range []*netlink.Vxlan{
		aliased, docker, moved,
		device("flannel.1", netlink.Vxlan{VxlanId: 1, Port: 8472, SrcAddr: net.ParseIP("192.0.2.1")}),
		device("six", netlink.Vxlan{VxlanId: 6, Port: 4789, SrcAddr: net.ParseIP("2001:db8::1"), UDP6ZeroCSumRx: true}),
		device("ext", netlink.Vxlan{Port: 4791, FlowBased: true}),
		device("overlayd-4789", netlink.Vxlan{VxlanId: 8, Port: 4789}),
	} {
		linktest.Must(t, netlink.LinkAdd(d))
	}
	linktest.Must(t, netlink.LinkSetAlias(aliased, "overlayd: holds the port"),
		netlink.LinkSetNsFd(docker, int(away)), netlink.LinkSetNsFd(moved, int(away)))
	l, err := there.LinkByName("vxlan0")
	linktest.Must(t, err)
	linktest.Must(t, there.LinkSetUp(l))

	// The sockets of these devices are in other namespaces.
	visitor, stranger := device("visitor", netlink.Vxlan{VxlanId: 21, Port: 4789}), device("stranger", netlink.Vxlan{VxlanId: 22, Port: 4789})
	linktest.Must(t, there.LinkAdd(device("native", netlink.Vxlan{VxlanId: 20, Port: 4789})), there.LinkAdd(visitor), third.LinkAdd(stranger))
	linktest.Must(t, there.LinkSetNsPid(visitor, unix.Gettid()), third.LinkSetNsFd(stranger, int(away)))

	want := []string{
		`ext: port 4791, VNI 0, family 3, flags [external], up false, own false, vxlan device ext`,
		`flannel.1: port 8472, VNI 1, family 1, flags [], up false, own false, Flannel (vxlan device flannel.1)`,
		`holder: port 4789, VNI 9, family 0, flags [], up false, own true, overlayd (vxlan device holder)`,
		`overlayd-4789: port 4789, VNI 8, family 0, flags [], up false, own true, overlayd (vxlan device overlayd-4789)`,
		`six: port 4789, VNI 6, family 2, flags [udp6zerocsumrx], up false, own false, vxlan device six`,
		`vxlan0: port 4789, VNI 4096, family 0, flags [], up true, own false, Docker Swarm's overlay network`,
		`vxlan1: port 4790, VNI 5, family 0, flags [gbp], up false, own false, vxlan device vxlan1 in another network namespace`,
	}
	// The second round also meets the ID that the first has given this namespace for itself.
	for round := range 2 {
		devices, err := vxlans.List()
		linktest.Must(t, err)
		var got []string
		for _, d := range devices {
			got = append(got, fmt.Sprintf("%s: port %d, VNI %d, family %d, flags %v, up %t, own %t, %s", d.Name, d.Port, d.VNI, d.Family, d.Flags, d.Up, d.Own, d.Owner))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("round %d:\n got %q\nwant %q", round, got, want)
		}
	}
	if got := UDPPortOwner(netip.MustParseAddrPort("192.0.2.1:4789")); got != vxlans.Swarm {
		t.Errorf("the owner of port 4789 is %q, want %q", got, vxlans.Swarm)
	}
}
