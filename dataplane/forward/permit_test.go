package forward

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

// TestPermits sends from unregistered addresses. Only permitted ones pass, in both directions and on the fast path.
func TestPermits(t *testing.T) {
	floating4, floating6 := frametest.IP4(50), frametest.IP6(50)
	beyond4, beyond6 := netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("2001:db8:ffff::7")
	floats := addr.Permit{Addresses: []netip.Prefix{netip.PrefixFrom(floating4, 32), netip.PrefixFrom(floating6, 128)}}
	router := addr.Permit{Router: true}
	group, all6 := addr.MAC{0x33, 0x33, 0, 0, 0, 1}, netip.IPv6LinkLocalAllNodes()
	frames := func(self uint16, a netip.Addr) map[string][]byte {
		o := frametest.Opts{SrcMAC: frametest.MAC(self), DstMAC: frametest.MAC(here), Src: a, Dst: frametest.IP4(here)}
		if self == here {
			o.DstMAC, o.Dst = frametest.MAC(behindA), frametest.IP4(behindA)
		}
		if a.Is4() {
			return map[string][]byte{
				"UDP": frametest.UDP4(o).Bytes(), "reply": frametest.ARPReply(o.SrcMAC, a, o.DstMAC, o.Dst).Bytes(),
				"announcement": frametest.ARPRequest(o.SrcMAC, a, a).Bytes(), "gratuitous reply": frametest.ARPReply(o.SrcMAC, a, addr.Broadcast, a).Bytes(),
			}
		}
		o.Dst = frametest.IP6(here)
		return map[string][]byte{
			"UDP": frametest.UDP6(o).Bytes(), "unsolicited": frametest.NeighborAdv(o.SrcMAC, a, group, all6, a, header.NDFlagOverride).Bytes(),
		}
	}
	for name, c := range map[string]struct {
		permit addr.Permit
		from   netip.Addr
		passes bool
	}{
		"nothing, floating":      {addr.Permit{}, floating4, false},
		"floating IPv4":          {floats, floating4, true},
		"floating IPv6":          {floats, floating6, true},
		"floating, another":      {floats, frametest.IP4(51), false},
		"floating, of a station": {addr.Permit{Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}, frametest.IP4(behindB), false},
		"floating, beyond":       {floats, beyond4, false},
		"router, beyond":         {router, beyond4, true},
		"router, beyond by IPv6": {router, beyond6, true},
		"router, floating":       {router, floating4, false},
		"router, of a station":   {router, frametest.IP4(behindB), false},
		"router, link-local":     {router, netip.MustParseAddr("169.254.53.53"), false},
		"router, loopback":       {router, netip.MustParseAddr("::1"), false},
	} {
		for self, way := range map[uint16]string{here: "leaves", behindA: "arrives"} {
			for kind, f := range frames(self, c.from) {
				t.Run(name+", "+way+", "+kind, func(t *testing.T) {
					w := newIsolated(t, full)
					w.net.Subnets = []netip.Prefix{netip.PrefixFrom(frametest.IP4(1), 24).Masked(), netip.PrefixFrom(frametest.IP6(1), 64).Masked()}
					w.net.SetPermit(frametest.MAC(self), c.permit)
					got := 0
					if way == "leaves" {
						got = len(w.send(t, plain(f)))
					} else {
						got = len(w.receive(Received{From: peerA, Data: encap(testVNI, f)}))
					}
					if got > 0 != c.passes {
						t.Errorf("%d frames passed", got)
					}
					if p := (Pair{frametest.MAC(here), frametest.MAC(behindA), c.from}); way == "leaves" {
						if _, ok := w.tables.Leave(w.net, p); ok != c.passes {
							t.Error("the fast path disagrees")
						}
					}
					w.checkLaw(t)
				})
			}
		}
	}
	t.Run("questions for a floating address go to all", func(t *testing.T) {
		w := newIsolated(t, full)
		w.net.SetPermit(frametest.MAC(behindA), floats)
		for _, f := range [][]byte{
			frametest.ARPRequest(frametest.MAC(here), frametest.IP4(here), floating4).Bytes(),
			frametest.NeighborSol(frametest.MAC(here), frametest.IP6(here), floating6).Bytes(),
		} {
			if got := len(w.send(t, plain(f))); got != 2 {
				t.Errorf("%d datagrams, want one for each host", got)
			}
		}
		w.net.SetPermit(frametest.MAC(behindA), addr.Permit{})
		w.send(t, plain(frametest.ARPRequest(frametest.MAC(here), frametest.IP4(here), floating4).Bytes()))
		w.wantDropped(t, NeighborUnknown, 1)
	})
}
