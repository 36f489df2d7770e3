package nexthop

import (
	"encoding/binary"
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// nexthop makes or replaces a nexthop object: a group of others, or one on the link of a device, or a blackhole.
func nexthop(t *testing.T, family byte, id uint32, device int, group ...uint32) {
	t.Helper()
	req := nl.NewNetlinkRequest(unix.RTM_NEWNEXTHOP, unix.NLM_F_CREATE|unix.NLM_F_REPLACE|unix.NLM_F_ACK)
	if len(group) > 0 {
		family = unix.AF_UNSPEC
	}
	msg := []byte{family, 0, unix.RTPROT_STATIC, 0, 0, 0, 0, 0} // struct nhmsg
	add := func(kind int, value []byte) { msg = append(msg, nl.NewRtAttr(kind, value).Serialize()...) }
	add(unix.NHA_ID, nl.Uint32Attr(id))
	switch {
	case len(group) > 0:
		var members []byte
		for _, g := range group {
			members = append(binary.NativeEndian.AppendUint32(members, g), 0, 0, 0, 0)
		}
		add(unix.NHA_GROUP, members)
	case device == 0:
		add(unix.NHA_BLACKHOLE, nil)
	default:
		add(unix.NHA_OIF, nl.Uint32Attr(uint32(device)))
	}
	req.AddRawData(msg)
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	linktest.Must(t, err)
}

// byNexthop makes or replaces the route to an address by one that leads where a nexthop object does.
func byNexthop(t *testing.T, to netip.Addr, id uint32) {
	t.Helper()
	family := byte(unix.AF_INET6)
	if to.Is4() {
		family = unix.AF_INET
	}
	req := nl.NewNetlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE|unix.NLM_F_ACK)
	req.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{
		Family: family, Dst_len: uint8(to.BitLen()), Table: unix.RT_TABLE_MAIN, Protocol: unix.RTPROT_STATIC, Type: unix.RTN_UNICAST,
	}})
	req.AddData(nl.NewRtAttr(unix.RTA_DST, to.AsSlice()))
	const attrNexthop = 30 // RTA_NH_ID
	req.AddData(nl.NewRtAttr(attrNexthop, nl.Uint32Attr(id)))
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	linktest.Must(t, err)
}

var (
	here4, there4  = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	here6, there6  = netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
	documentation4 = netip.MustParseAddr("203.0.113.1")
)

const port = 4789

// addDevice makes a device with a carrier.
func addDevice(t *testing.T, name string) netlink.Link {
	t.Helper()
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: name + "far"}))
	linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, name)), netlink.LinkSetUp(linktest.Device(t, name+"far")))
	linktest.Carrier(t, name)
	return linktest.Device(t, name)
}

// newHost moves the test to a namespace whose eth0 has the local addresses.
func newHost(t *testing.T) {
	t.Helper()
	linktest.Enter(t)
	l := addDevice(t, "eth0")
	for a, bits := range map[netip.Addr]int{here4: 24, here6: 64} {
		linktest.Must(t, netlink.AddrAdd(l, &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(bits, a.BitLen())}, Flags: unix.IFA_F_NODAD}))
	}
}

// uplink returns the index of the device that a new Survey finds, or 0.
func uplink(local, peer netip.Addr) (int, error) {
	hop, err := new(Survey).Find(local, peer)
	if hop.Link == nil {
		return 0, err
	}
	return hop.Link.Attrs().Index, err
}

// TestNexthopObjects checks where datagrams go by routes that name a nexthop object and nothing else.
func TestNexthopObjects(t *testing.T) {
	newHost(t)
	linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo"))) // to which the kernel ties blackholes
	index := linktest.Device(t, "eth0").Attrs().Index
	other := addDevice(t, "eth1")
	for _, compat := range []string{"1", "0"} {
		linktest.Setting(t, "net/ipv4/nexthop_compat_mode", compat)
		for i, a := range [][2]netip.Addr{{here4, there4}, {here6, there6}} {
			family, id := byte([]int{unix.AF_INET, unix.AF_INET6}[i]), uint32(10*i+1)
			nexthop(t, family, id, index)
			byNexthop(t, a[1], id)
			if w, err := uplink(a[0], a[1]); err != nil || w != index {
				t.Errorf("mode %s, to %v: %+v, %v, want device %d", compat, a[1], w, err, index)
			}
			nexthop(t, family, id, other.Attrs().Index)
			if w, err := uplink(a[0], a[1]); err != nil || w != other.Attrs().Index {
				t.Errorf("mode %s, to %v, replaced: %+v, %v, want device %d", compat, a[1], w, err, other.Attrs().Index)
			}
			nexthop(t, family, id+1, index)
			nexthop(t, 0, id+2, 0, id+1)
			byNexthop(t, a[1], id+2)
			if w, err := uplink(a[0], a[1]); err != nil || w != index {
				t.Errorf("mode %s, to %v by a group of one: %+v, %v, want device %d", compat, a[1], w, err, index)
			}
			nexthop(t, 0, id+2, 0, id, id+1)
			if w, err := uplink(a[0], a[1]); err == nil || ReasonOf(err).ID != slowpath.Multipath {
				t.Errorf("mode %s, to %v by a group: %+v, %v", compat, a[1], w, err)
			}
			nexthop(t, family, id+3, 0)
			byNexthop(t, a[1], id+3)
			if w, err := uplink(a[0], a[1]); err == nil || w != 0 {
				t.Errorf("mode %s, to %v by a blackhole: %+v, %v", compat, a[1], w, err)
			}
		}
	}
}

func TestNextHop(t *testing.T) {
	newHost(t)
	for want, r := range map[netip.Addr]netlink.Route{
		there4:         {Scope: netlink.SCOPE_LINK},
		documentation4: {Gw: documentation4.AsSlice(), Flags: int(netlink.FLAG_ONLINK)},
		{}:             {Via: &netlink.Via{AddrFamily: unix.AF_INET6, Addr: there6.AsSlice()}},
	} {
		r.LinkIndex, r.Dst = linktest.Device(t, "eth0").Attrs().Index, netlink.NewIPNet(there4.AsSlice())
		linktest.Must(t, netlink.RouteReplace(&r))
		if got, err := new(Survey).Find(here4, there4); got.Neighbor != want || err != nil {
			t.Errorf("%v: got %v, %v; want %v", r, got.Neighbor, err, want)
		}
	}
}

// TestRules checks that policy routing is accepted unless it treats the UDP datagrams differently from other packets.
func TestRules(t *testing.T) {
	newHost(t)
	other := addDevice(t, "eth1")
	const table = 100
	for _, a := range [][2]netip.Addr{{here4, there4}, {here6, there6}} {
		to := &net.IPNet{IP: a[1].AsSlice(), Mask: net.CIDRMask(a[1].BitLen(), a[1].BitLen())}
		gateway := documentation4
		if a[1].Is6() {
			gateway = netip.MustParseAddr("2001:db8:9::1")
		}
		linktest.Must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: other.Attrs().Index, Dst: to, Table: table, Gw: gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK),
		}))
		for _, ports := range []*netlink.RulePortRange{nil, netlink.NewRulePortRange(port, port)} {
			r := netlink.NewRule()
			r.Priority, r.Table, r.Dst, r.Dport = 1000, table, to, ports
			if a[1].Is6() {
				r.Family = netlink.FAMILY_V6
			}
			if ports != nil {
				r.IPProto = unix.IPPROTO_UDP
			}
			linktest.Must(t, netlink.RuleAdd(r))
			w, err := uplink(a[0], a[1])
			if w != other.Attrs().Index || (err != nil) != (ports != nil) {
				t.Errorf("to %v by a rule for ports %v: %+v, %v, want device %d", a[1], ports, w, err, other.Attrs().Index)
			}
			if err != nil && ReasonOf(err).ID != slowpath.RoutingRule {
				t.Errorf("the reason for %q is %v", err, ReasonOf(err).ID)
			}
			linktest.Must(t, netlink.RuleDel(r))
		}
	}
}
