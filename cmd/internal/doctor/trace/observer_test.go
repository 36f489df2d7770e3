package trace

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The sockets open one after another, so only some of them see a packet from that time.
func TestObserverIgnoresEarlyPackets(t *testing.T) {
	linktest.Root(t)
	name := linktest.Named(t, "early")
	linktest.In(t, name, func() { linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo"))) })
	sendSYN := func(to string) {
		linktest.In(t, name, func() { _, _ = net.Dial("tcp", to) }) // nothing listens
	}
	o := &Observer{openings: map[Flow]opened{}}
	defer o.Close()
	linktest.Must(t, o.add(&Place{Name: "container web", Path: "/run/netns/" + name}))
	sawPort := func(port uint16) bool {
		return slices.ContainsFunc(o.unclaimed, func(s sighting) bool { return s.Dst.Port() == port })
	}

	sendSYN("127.0.0.1:1")
	o.begin()
	sendSYN("127.0.0.1:2")
	o.poll()
	if sawPort(1) || !sawPort(2) {
		t.Errorf("the sightings are %v", o.unclaimed)
	}
}

// A device can appear after the observer has listed the devices.
func TestEntryByAnUnlistedDevice(t *testing.T) {
	linktest.Root(t)
	name := linktest.Named(t, "unlisted")
	linktest.In(t, name, func() { linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo"))) })
	o := &Observer{openings: map[Flow]opened{}}
	defer o.Close()
	linktest.Must(t, o.add(&Place{Name: HostName, Path: "/run/netns/" + name}))
	clear(o.places[0].devices)

	flow := Flow{Src: netip.MustParseAddrPort("127.0.0.2:1000"), Dst: netip.MustParseAddrPort("127.0.0.1:80")}
	if _, _, err := o.entry(flow, nil); !errors.Is(err, unix.ENODEV) {
		t.Errorf("the error is: %v", err)
	}
}
