//go:build linux

package nat

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestTrial compares the predictions with real packets.
func TestTrial(t *testing.T) {
	w := newWorld(t)
	container := inside(0, 2)
	w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}}
	linktest.In(t, w.outside, func() {
		_, network, err := net.ParseCIDR("10.42.0.0/24")
		linktest.Must(t, err, netlink.RouteReplace(&netlink.Route{Dst: network, Gw: hostOutside[0].AsSlice()}))
	})
	w.apply(t)
	for _, netns := range []string{w.outside, w.containers[0], w.containers[1], w.host} {
		serve(t, netns, 80)
	}
	for _, c := range []struct {
		name, netns, device string
		from, to            netip.Addr
		port                uint16
		reason              forward.DropReason // NotDropped = it arrives
		sees                netip.Addr
	}{
		{"out", w.containers[0], w.networks[0].Device, inside(0, 2)[0], server[0], 80, forward.NotDropped, hostOutside[0]},
		{"out by IPv6", w.containers[0], w.networks[0].Device, inside(0, 2)[1], server[1], 80, forward.NotDropped, hostOutside[1]},
		{"to another network", w.containers[0], w.networks[0].Device, inside(0, 2)[0], inside(1, 2)[0], 80, forward.OtherNetwork, netip.Addr{}},
		{"not published", w.outside, "eth0", server[0], inside(0, 2)[0], 80, forward.NotPublished, netip.Addr{}},
		{"published", w.outside, "eth0", server[0], hostOutside[0], 8080, forward.NotDropped, server[0]},
		{"published, from another network", w.containers[1], w.networks[1].Device, inside(1, 2)[1], hostOutside[1], 8080, forward.NotDropped, inside(1, 2)[1]},
		{"to the host", w.containers[0], w.networks[0].Device, inside(0, 2)[0], hostOutside[0], 80, forward.NotDropped, inside(0, 2)[0]},
	} {
		t.Run(c.name, func(t *testing.T) {
			linktest.Lock(t)
			var f Fate
			p := Packet{In: c.device, Src: c.from, Dst: c.to, Protocol: unix.IPPROTO_TCP, DstPort: c.port}
			linktest.In(t, w.host, func() {
				trial, err := Read()
				linktest.Must(t, err)
				p.ToHost = c.to == hostOutside[0] || c.to == hostOutside[1]
				if f = trial.Arrives(&p); f.To.IsValid() {
					p.Dst, p.DstPort, p.Translated, p.ToHost = f.To.Addr(), f.To.Port(), true, false
				}
				if f.Dropped || p.ToHost {
					return
				}
				routes, err := netlink.RouteGet(p.Dst.AsSlice())
				linktest.Must(t, err)
				l, err := netlink.LinkByIndex(routes[0].LinkIndex)
				linktest.Must(t, err)
				p.Out = l.Attrs().Name
				f = trial.Passes(&p)
			})
			if f.Dropped != (c.reason != forward.NotDropped) || f.Reason != c.reason {
				t.Errorf("%+v; want %v", f, c.reason)
			}
			var got string
			if c.reason == forward.NotDropped {
				got = answer(t, c.netns, "tcp", c.to, c.port)
			} else {
				got = ask(t, c.netns, "tcp", c.to, c.port)
			}
			if got != "" != !f.Dropped || got != "" && (got == c.from.String()) != !f.Own || c.sees.IsValid() && got != c.sees.String() {
				t.Errorf("said: %+v; the server sees %q", f, got)
			}
		})
	}
}

// DNAT lets a packet from outside leave the forward chain early. A container's packet still meets the rules of its network.
func TestTranslatedEgressIsFiltered(t *testing.T) {
	w := newWorld(t)
	w.apply(t)
	linktest.In(t, w.host, func() {
		trial, err := Read()
		linktest.Must(t, err)
		f := trial.Passes(&Packet{
			In: w.networks[0].Device, Out: "eth0", Src: inside(0, 2)[0], Dst: netip.MustParseAddr("169.254.0.1"),
			Protocol: unix.IPPROTO_TCP, DstPort: 80, Translated: true,
		})
		if f.Reason != forward.MetadataClosed {
			t.Errorf("%+v; want %v", f, forward.MetadataClosed)
		}
	})
}
