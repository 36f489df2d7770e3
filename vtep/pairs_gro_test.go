package vtep

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/safchain/ethtool"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// withCard returns two hosts of which the second receives as from a network card: single frames, at a device with GRO.
func withCard(t *testing.T) *routedPair {
	t.Helper()
	set := func(device string, choose func(feature string) bool, on bool) {
		tool, err := ethtool.NewEthtool()
		linktest.Must(t, err)
		defer tool.Close()
		all, err := tool.Features(device)
		linktest.Must(t, err)
		for name, is := range all {
			if choose(name) && is != on {
				linktest.Must(t, tool.Change(device, map[string]bool{name: on}))
			}
		}
	}
	r := newRouted(t, 1500)
	r.inRouter(t, func() { set(wireTo(1), func(f string) bool { return strings.HasSuffix(f, "-segmentation") }, false) })
	r.enter(t, 1)
	set("eth0", func(f string) bool { return f == "rx-gro" }, true)
	return r
}

// The card's GRO verifies the outer checksum. That must not count for the inner one.
func TestInnerChecksumIsVerifiedBehindACard(t *testing.T) {
	r := withCard(t)
	hosts := r.startBoth(t, "IPv4")
	r.enter(t, 1)
	to := linktest.UDP(t, netip.AddrPortFrom(overlay(1), 5000))
	r.enter(t, 0)
	tool, err := ethtool.NewEthtool()
	linktest.Must(t, err)
	defer tool.Close()
	linktest.Must(t, tool.Change("eth0", map[string]bool{"tx-checksum-ip-generic": false})) // or no receiver would verify anything
	from := linktest.UDP(t, netip.AddrPortFrom(underlays["IPv4"][0], 0))
	send := func(size int, flip byte) {
		b := overlaid(frametest.UDP4(frametest.Opts{
			SrcMAC: hosts[0].network().MAC, DstMAC: hosts[1].network().MAC, Src: overlay(0), Dst: overlay(1), DstPort: 5000, Payload: size,
		}).Bytes())
		b[len(b)-1] ^= flip
		_, err := from.WriteToUDPAddrPort(b, netip.AddrPortFrom(underlays["IPv4"][1], header.VXLANPort))
		linktest.Must(t, err)
	}
	bothFast(hosts, func() { echo(t, overlay(1)) })
	hosts[1].gains(fastIn, 10, func() { send(20, 1) })
	send(30, 0)
	linktest.Must(t, to.SetReadDeadline(time.Now().Add(linktest.Patience)))
	if n, err := to.Read(make([]byte, 100)); err != nil || n != 30 {
		t.Errorf("read %d bytes, %v; want only the sound datagram of 30", n, err)
	}
}
