//go:build linux

package route

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

var ip = netip.MustParseAddr

func network(text string) *net.IPNet { return Network(netip.MustParsePrefix(text)) }

// enterHost moves the test to a namespace with one uplink, and returns its index.
func enterHost(t *testing.T) int {
	linktest.Enter(t)
	linktest.Setting(t, "net/ipv4/ip_forward", "1")
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "peer"}))
	uplink := linktest.Device(t, "eth0")
	linktest.Must(t,
		netlink.LinkSetUp(uplink),
		netlink.LinkSetUp(linktest.Device(t, "peer")),
		netlink.AddrAdd(uplink, &netlink.Addr{IPNet: network("192.0.2.1/24")}),
		netlink.AddrAdd(uplink, &netlink.Addr{IPNet: network("2001:db8::1/64"), Flags: unix.IFA_F_NODAD}))
	return uplink.Attrs().Index
}

func TestQueryMatchesRules(t *testing.T) {
	uplink := enterHost(t)
	for i, c := range []struct {
		query Query
		match func(*netlink.Rule)
	}{
		{Query{}, func(*netlink.Rule) {}},
		{Query{Src: ip("192.0.2.1")}, func(r *netlink.Rule) { r.Src = network("192.0.2.1/32") }},
		{Query{Protocol: unix.IPPROTO_TCP}, func(r *netlink.Rule) { r.IPProto = unix.IPPROTO_TCP }},
		{Query{SrcPort: 53}, func(r *netlink.Rule) { r.Sport = netlink.NewRulePortRange(53, 53) }},
		{Query{DstPort: 4789}, func(r *netlink.Rule) { r.Dport = netlink.NewRulePortRange(4789, 4789) }},
		{Query{Mark: 7}, func(r *netlink.Rule) { r.Mark = 7 }},
		{Query{Out: uplink}, func(r *netlink.Rule) { r.OifName = "eth0" }},
		{Query{Src: ip("192.0.2.7"), In: uplink}, func(r *netlink.Rule) { r.IifName = "eth0" }},
	} {
		rule := netlink.NewRule()
		rule.Table, rule.Priority = 1000+i, 100-i // each rule comes before the earlier ones
		c.match(rule)
		linktest.Must(t, netlink.RuleAdd(rule), netlink.RouteAdd(&netlink.Route{Dst: network("203.0.113.0/24"), LinkIndex: uplink, Table: rule.Table}))
		c.query.Dst = ip("203.0.113.1")
		if got, err := Get(c.query); err != nil || got.Table != rule.Table {
			t.Errorf("%+v takes table %d with error %v, want table %d", c.query, got.Table, err, rule.Table)
		}
	}
}

func TestReply(t *testing.T) {
	uplink := enterHost(t)
	own, router4, router6 := ip("192.0.2.1"), ip("192.0.2.9"), ip("2001:db8::9")
	for _, c := range []struct {
		route netlink.Route
		want  Reply
	}{
		{netlink.Route{Dst: network("203.0.113.0/25"), Gw: router4.AsSlice(), Src: own.AsSlice(), MTU: 1300, Priority: 5},
			Reply{Bits: 25, Index: uplink, Gateway: router4, Src: own, MTU: 1300, Metric: 5}},
		{netlink.Route{Dst: network("203.0.113.128/26"), LinkIndex: uplink, Via: &netlink.Via{AddrFamily: unix.AF_INET6, Addr: router6.AsSlice()}},
			Reply{Bits: 26, Index: uplink, Via: router6}},
		{netlink.Route{Dst: network("198.51.100.0/24"), MultiPath: []*netlink.NexthopInfo{{Gw: router4.AsSlice()}, {Gw: router4.Next().AsSlice()}}},
			Reply{Bits: 24, Multipath: true}},
		{netlink.Route{Dst: network("2001:db8:1::/48"), Gw: router6.AsSlice()},
			Reply{Bits: 48, Index: uplink, Gateway: router6, Metric: 1024}},
	} {
		linktest.Must(t, netlink.RouteAdd(&c.route))
		c.want.Type, c.want.Protocol, c.want.Table = unix.RTN_UNICAST, unix.RTPROT_BOOT, unix.RT_TABLE_MAIN
		got, err := Get(Query{Dst: Destination(&c.route).Addr().Next(), Flags: unix.RTM_F_FIB_MATCH})
		if err != nil || got != c.want {
			t.Errorf("%v: %+v with error %v, want %+v", c.route.Dst, got, err, c.want)
		}
	}
}

// Released functions pass any addresses on, including mapped and missing ones, and those of different families.
func TestGetAgreesWithLibrary(t *testing.T) {
	enterHost(t)
	addresses := []netip.Addr{{}, ip("192.0.2.1"), ip("::ffff:192.0.2.1"), ip("192.0.2.7"), ip("203.0.113.1"), ip("2001:db8::7")}
	for _, src := range addresses {
		for _, dst := range addresses {
			want, wantErr := netlink.RouteGetWithOptions(dst.AsSlice(), &netlink.RouteGetOptions{SrcAddr: src.AsSlice()})
			got, err := Get(Query{Src: src, Dst: dst})
			if err != wantErr {
				t.Errorf("from %v to %v: the error is %v, want %v", src, dst, err, wantErr)
			} else if err == nil && (got.Index != want[0].LinkIndex || got.Table != want[0].Table || int(got.Type) != want[0].Type) {
				t.Errorf("from %v to %v: %+v, want %v", src, dst, got, want)
			}
		}
	}
}
