package peers

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Paths must not wait for the next periodic reading of the counter if a peer does not answer.
func TestPathsNameRPFilterAtOnce(t *testing.T) {
	if !linktest.Alone(t) { // the counter is that of the process's namespace
		return
	}
	ends := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "wire"}
	linktest.Must(t, netlink.LinkAdd(ends), link.SetUp("eth0"), link.SetUp("wire"), link.AddAddress("eth0", netip.PrefixFrom(here, 24)))
	linktest.Carrier(t, "eth0", "wire")
	linktest.Must(t, netlink.NeighSet(&netlink.Neigh{
		LinkIndex: linktest.Device(t, "eth0").Attrs().Index, State: netlink.NUD_PERMANENT,
		IP: there.AsSlice(), HardwareAddr: linktest.Device(t, "wire").Attrs().HardwareAddr,
	}))
	// A datagram to the peer arrives at wire, but the route to its source does not use wire.
	linktest.Setting(t, "net/ipv4/ip_forward", "1")
	linktest.Setting(t, "net/ipv4/conf/all/rp_filter", "0")
	linktest.Setting(t, "net/ipv4/conf/wire/rp_filter", "1")
	linktest.Setting(t, "net/ipv4/conf/wire/accept_local", "1")
	r := openRig(t, "")
	r.SetMembers(blue, []netip.Addr{there})
	if problem := r.Paths()[0].Problem; problem != "" {
		t.Fatalf("before any drop, the problem is %q", problem)
	}
	_, err := linktest.UDP(t, netip.AddrPortFrom(here, 0)).WriteTo(nil, &net.UDPAddr{IP: there.AsSlice(), Port: 9})
	linktest.Must(t, err)
	linktest.Await(t, "the drop", func() bool { return link.FilteredBySource() > 0 })
	if problem := r.Paths()[0].Problem; !strings.Contains(problem, "rp_filter") {
		t.Errorf("after a drop, the problem is %q", problem)
	}
}
