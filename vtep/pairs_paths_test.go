package vtep

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Replies follow a moved station from its first packet, although the fast path had its old location.
func TestPairsFollowStations(t *testing.T) {
	t.Parallel() // it mostly waits
	p := newPair(t)
	ends, away := underlays["IPv4"], netip.MustParseAddr("192.0.2.66")
	p.enter(t, 1)
	linktest.Must(t, link.AddAddress("eth0", netip.PrefixFrom(away, 24)))
	near := blue(0, "IPv4")
	near.Peers = append(near.Peers, away)
	vtep := linktest.UDP(t, netip.AddrPortFrom(away, header.VXLANPort)) // first, or the kernel holds the port on all addresses
	hosts := [2]*host{p.startAt(t, 0, Config{Networks: []Network{near}, Queues: 2}), p.startAt(t, 1, Config{Networks: []Network{blue(1, "IPv4")}, Queues: 2})}
	here, station := hosts[0].network().MAC, hosts[1].network().MAC
	p.enter(t, 1)
	// A host that is no neighbour yet is found by path probes, before there is a station behind it.
	patiently(t, "probe", func() bool {
		_, _, err := vtep.ReadFromUDPAddrPort(make([]byte, 1<<16))
		return err == nil
	})
	answer := make([]byte, 1<<16)
	for round := range uint16(10) {
		bothFast(hosts, func() { echo(t, overlay(0)) })
		question := frametest.Ethernet(here, station).IPv4(overlay(1), overlay(0)).ICMP(header.ICMPEcho, 0, 99, round).Payload(64).Bytes()
		_, err := vtep.WriteToUDPAddrPort(overlaid(question), netip.AddrPortFrom(ends[0], header.VXLANPort))
		linktest.Must(t, err, vtep.SetReadDeadline(time.Now().Add(linktest.Patience)))
		for {
			n, _, err := vtep.ReadFromUDPAddrPort(answer)
			if err != nil {
				t.Fatalf("round %d: the first answer went elsewhere: %v", round, err)
			}
			_, frame, err := frametest.Datagram(answer[:n])
			if err != nil {
				continue // a probe of the path
			}
			const at = header.EthernetLen + header.IPv4MinLen
			if len(frame) > at+8 && frame[23] == header.ProtoICMP && frame[at] == header.ICMPEchoReply && frame[at+5] == 99 && frame[at+7] == byte(round) {
				break
			}
		}
		// It comes back with its first packet, too: this one is sent once.
		echo(t, overlay(0))
	}
	for _, h := range hosts {
		h.tell("stop")
		conserved(t, "blue", h.network().Counters)
	}
}

// sentBy returns the TX packet count of a device in the current namespace.
func sentBy(t *testing.T, device string) uint64 {
	t.Helper()
	return linktest.Device(t, device).Attrs().Statistics.TxPackets
}

// The fast path follows a changed route to a peer.
func TestPairsFollowRoutes(t *testing.T) {
	r := newRouted(t, 1500)
	hosts := r.startBoth(t, "IPv4")
	s := r.across(t, 0, 1, every(leisure))
	back := r.across(t, 1, 1, every(leisure))
	bothFast(hosts, nil)
	ends := underlays["IPv4"]
	for _, way := range []struct {
		device string
		by     [2]netip.Addr
	}{
		{"eth1", [2]netip.Addr{directs[1], directs[0]}},
		{"eth0", [2]netip.Addr{routerOf["IPv4"], routerOf["IPv4"]}},
	} {
		for i := range hosts {
			r.enter(t, i)
			linktest.Must(t, netlink.RouteReplace(&netlink.Route{
				LinkIndex: linktest.Device(t, way.device).Attrs().Index, Src: ends[i].AsSlice(), Gw: way.by[i].AsSlice(), Flags: int(netlink.FLAG_ONLINK),
				Dst: &net.IPNet{IP: ends[1-i].AsSlice(), Mask: net.CIDRMask(32, 32)},
			}))
		}
		for i, h := range hosts {
			linktest.Await(t, "peer by "+way.device, func() bool { return h.tell("peers").Peers[0].Device == way.device })
			r.enter(t, i)
			wantHooks(t, "blue0 overlayd_leave", way.device+" overlayd_arrive")
			bothFast(hosts, nil)
			before, fast := sentBy(t, way.device), h.network().FastOut.Frames
			h.gains(fastOut, 100, nil)
			fast = h.network().FastOut.Frames - fast
			if now := sentBy(t, way.device); now-before < fast*9/10 {
				t.Errorf("of %d frames that host %d sent, %d went out by %s", fast, i, now-before, way.device)
			}
		}
		s.goesOn()
		back.goesOn()
	}
	s.stop()
	back.stop()
	for _, h := range hosts {
		h.tell("stop")
		conserved(t, "blue", h.network().Counters)
	}
}

// An IPsec policy that comes while the kernel forwards ends the fast path, which would bypass it, until the policy goes.
func TestPairsFollowIPsecPolicies(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4", FeaturePathProbes) // lost probes would have the routes read again, too
	p.across(t, 0, 1, every(leisure))
	hosts[0].gains(fastOut, 1000, nil) // and so would new devices and their addresses, which settle meanwhile
	ends := underlays["IPv4"]
	policy := &netlink.XfrmPolicy{
		Src: netlink.NewIPNet(ends[0].AsSlice()), Dst: netlink.NewIPNet(ends[1].AsSlice()), Dir: netlink.XFRM_DIR_OUT,
		Tmpls: []netlink.XfrmPolicyTmpl{{Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT}},
	}
	p.enter(t, 0)
	linktest.Must(t, netlink.XfrmPolicyAdd(policy))
	linktest.Await(t, "end of the fast path", func() bool { return hosts[0].network().Pairs == 0 })
	// The policy has no key, so nothing may reach the other host.
	sent := func(n NetworkStatus) uint64 { return n.Counters.TAPIn.Frames }
	hosts[0].gains(sent, 20, nil)
	before := hosts[1].network().Counters.UnderlayIn.Frames
	hosts[0].gains(sent, 100, nil)
	if n := hosts[1].network().Counters.UnderlayIn.Frames - before; n > 0 {
		t.Errorf("%d frames have bypassed the policy", n)
	}
	if peer := hosts[0].tell("peers").Peers[0]; peer.SlowPath.ID != slowpath.IPsec || peer.SlowFrames.Out[slowpath.Peer] < 100 {
		t.Errorf("under the policy, the peer has the reason %+v and the counts %v", peer.SlowPath, peer.SlowFrames)
	}
	linktest.Must(t, netlink.XfrmPolicyDel(policy))
	hosts[0].gains(fastOut, 10, nil)
	if reason := hosts[0].tell("peers").Peers[0].SlowPath; reason.ID != slowpath.None {
		t.Errorf("without the policy, the peer has the reason %+v", reason)
	}
}

// Fast-path packets wait for neighbour resolution of the peer like any others.
func TestPairsResolveTheirPeer(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4")
	bothFast(hosts, func() { p.exchange(t, overlay, 100) })
	peer := underlays["IPv4"][1].AsSlice()
	for range 10 {
		// No datagram may be in flight here. The kernel drops one whose neighbour entry is deleted between its lookup and its use.
		p.enter(t, 0)
		linktest.Must(t, netlink.NeighDel(&netlink.Neigh{LinkIndex: linktest.Device(t, "eth0").Attrs().Index, IP: peer}))
		s := p.across(t, 0, 1, every(leisure))
		s.goesOn()
		s.accounted(func() uint64 { return 0 })
	}
}

// A recreated underlay device gets its program again, whatever its index.
func TestPairsFollowTheDevice(t *testing.T) {
	for name, same := range map[string]bool{"another index": false, "the same index": true} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t)
			hosts := p.startBoth(t, "IPv4")
			s := p.across(t, 0, 1, every(leisure))
			back := p.across(t, 1, 1, every(leisure))
			bothFast(hosts, nil)
			p.enter(t, 1)
			index := linktest.Device(t, "eth0").Attrs().Index
			linktest.Must(t, netlink.LinkDel(linktest.Device(t, "eth0")))
			attrs := netlink.LinkAttrs{Name: "eth0", MTU: 1500}
			if same {
				attrs.Index = index
			}
			linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(p.ns[0])}))
			for i := range hosts {
				p.enter(t, i)
				linktest.Must(t, link.SetUp("eth0"))
				for _, ends := range underlays {
					linktest.Must(t, link.AddAddress("eth0", netip.PrefixFrom(ends[i], map[bool]int{false: 24, true: 64}[ends[i].Is6()])))
				}
			}
			s.goesOn()
			back.goesOn()
			bothFast(hosts, nil)
			for i := range hosts {
				p.enter(t, i)
				wantHooks(t, "blue0 overlayd_leave", "eth0 overlayd_arrive")
			}
			s.stop()
			back.stop()
			for _, h := range hosts {
				h.tell("stop")
				conserved(t, "blue", h.network().Counters)
			}
		})
	}
}
