package inject

import (
	"encoding/binary"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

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
	must(t, err)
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
	req.AddData(nl.NewRtAttr(attrNexthop, nl.Uint32Attr(id)))
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	must(t, err)
}

// second makes another device, with a carrier.
func second(t *testing.T) netlink.Link {
	t.Helper()
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth1"}, PeerName: "far1"}))
	must(t, netlink.LinkSetUp(device(t, "eth1")), netlink.LinkSetUp(device(t, "far1")))
	linktest.Carrier(t, "eth1")
	return device(t, "eth1")
}

// TestNexthopObjects checks where datagrams go by routes that name a nexthop object and nothing else.
func TestNexthopObjects(t *testing.T) {
	newHosts(t)
	must(t, netlink.LinkSetUp(device(t, "lo"))) // to which the kernel ties blackholes
	index := device(t, "eth0").Attrs().Index
	other := second(t)
	way := func(local, peer netip.Addr) (Way, error) {
		s, err := NewSurvey()
		must(t, err)
		defer s.Close()
		return s.Direct(local, peer)
	}
	for _, compat := range []string{"1", "0"} {
		linktest.Setting(t, "net/ipv4/nexthop_compat_mode", compat)
		for i, a := range [][2]netip.Addr{{here4, there4}, {here6, there6}} {
			family, id := byte([]int{unix.AF_INET, unix.AF_INET6}[i]), uint32(10*i+1)
			nexthop(t, family, id, index)
			byNexthop(t, a[1], id)
			if w, err := way(a[0], a[1]); err != nil || w.Index != index {
				t.Errorf("mode %s, to %v: %+v, %v, want device %d", compat, a[1], w, err, index)
			}
			nexthop(t, family, id, other.Attrs().Index)
			if w, err := way(a[0], a[1]); err != nil || w.Index != other.Attrs().Index {
				t.Errorf("mode %s, to %v, replaced: %+v, %v, want device %d", compat, a[1], w, err, other.Attrs().Index)
			}
			nexthop(t, family, id+1, index)
			nexthop(t, 0, id+2, 0, id+1)
			byNexthop(t, a[1], id+2)
			if w, err := way(a[0], a[1]); err != nil || w.Index != index {
				t.Errorf("mode %s, to %v by a group of one: %+v, %v, want device %d", compat, a[1], w, err, index)
			}
			nexthop(t, 0, id+2, 0, id, id+1)
			if w, err := way(a[0], a[1]); err == nil || !strings.Contains(err.Error(), "several paths") {
				t.Errorf("mode %s, to %v by a group: %+v, %v", compat, a[1], w, err)
			}
			nexthop(t, family, id+3, 0)
			byNexthop(t, a[1], id+3)
			if w, err := way(a[0], a[1]); err == nil || w.Index != 0 {
				t.Errorf("mode %s, to %v by a blackhole: %+v, %v", compat, a[1], w, err)
			}
		}
	}
}

func TestNextHop(t *testing.T) {
	newHosts(t)
	s, err := NewSurvey()
	must(t, err)
	defer s.Close()
	for want, r := range map[netip.Addr]netlink.Route{
		there4:         {Scope: netlink.SCOPE_LINK},
		documentation4: {Gw: documentation4.AsSlice(), Flags: int(netlink.FLAG_ONLINK)},
		{}:             {Via: &netlink.Via{AddrFamily: unix.AF_INET6, Addr: there6.AsSlice()}},
	} {
		r.LinkIndex, r.Dst = device(t, "eth0").Attrs().Index, netlink.NewIPNet(there4.AsSlice())
		must(t, netlink.RouteReplace(&r))
		if _, got, err := s.NextHop(here4, there4); got != want || err != nil {
			t.Errorf("%v: got %v, %v; want %v", r, got, err, want)
		}
	}
}

// TestRules checks that policy routing is accepted unless it treats the UDP datagrams differently from other packets.
func TestRules(t *testing.T) {
	newHosts(t)
	other := second(t)
	const table = 100
	for _, a := range [][2]netip.Addr{{here4, there4}, {here6, there6}} {
		to := &net.IPNet{IP: a[1].AsSlice(), Mask: net.CIDRMask(a[1].BitLen(), a[1].BitLen())}
		gateway := documentation4
		if a[1].Is6() {
			gateway = netip.MustParseAddr("2001:db8:9::1")
		}
		must(t, netlink.RouteAdd(&netlink.Route{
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
			must(t, netlink.RuleAdd(r))
			s, err := NewSurvey()
			must(t, err)
			w, err := s.Direct(a[0], a[1])
			s.Close()
			if w.Index != other.Attrs().Index || (err != nil) != (ports != nil) {
				t.Errorf("to %v by a rule for ports %v: %+v, %v, want device %d", a[1], ports, w, err, other.Attrs().Index)
			}
			must(t, netlink.RuleDel(r))
		}
	}
}

// TestSoftwareSegmentation checks that offloads are ignored if the kernel emulates them.
func TestSoftwareSegmentation(t *testing.T) {
	newHosts(t)
	s, err := NewSurvey()
	must(t, err)
	defer s.Close()
	must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br9"}}))
	if d := s.device(device(t, "br9").Attrs().Index); d.err != nil || d.way.Tunnels {
		t.Errorf("a bridge: %+v", d)
	}
	if d := s.device(device(t, "eth0").Attrs().Index); d.err != nil || !d.way.Tunnels {
		t.Errorf("a veth, which hands superframes over: %+v", d)
	}
	bond := netlink.NewLinkBond(netlink.LinkAttrs{Name: "bond9"})
	if err := netlink.LinkAdd(bond); err != nil {
		t.Logf("no bonds here: %v", err)
		return
	}
	for _, on := range []bool{true, false} {
		port := second(t)
		must(t, netlink.LinkSetDown(port), netlink.LinkSetMaster(port, bond))
		change(t, "eth1", map[string]bool{featureTunnel: on, featureTunnelCsum: on})
		s, err := NewSurvey()
		must(t, err)
		if d := s.device(bond.Attrs().Index); d.err != nil || d.way.Tunnels != on {
			t.Errorf("a bond whose port segments (%v): %+v", on, d)
		}
		s.Close()
		must(t, netlink.LinkDel(port))
	}
}
