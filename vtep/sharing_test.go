package vtep

import (
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// foreign is the address of host i in the network of the other VXLAN devices.
func foreign(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 99, 0, byte(1 + i)}) }

// kernelVXLAN is a device of host i that leads to the other host. firstSource begins its source ports; 0 is the kernel's default.
func kernelVXLAN(name string, i int, family string, vni, firstSource int) *netlink.Vxlan {
	d := &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{Name: name, MTU: 1400}, VxlanId: vni, Port: 4789, Learning: true,
		SrcAddr: underlays[family][i].AsSlice(), Group: underlays[family][1-i].AsSlice(),
	}
	if firstSource != 0 {
		d.PortLow, d.PortHigh = firstSource, firstSource+100
	}
	return d
}

// addForeign gives host i the device vx0 of another overlay. The test is on that host afterwards.
func (p *pair) addForeign(t *testing.T, i int, family string, vni, firstSource int) {
	t.Helper()
	p.enter(t, i)
	linktest.Must(t, netlink.LinkAdd(kernelVXLAN("vx0", i, family, vni, firstSource)), link.SetUp("vx0"), link.AddAddress("vx0", netip.PrefixFrom(foreign(i), 24)))
}

// moveForeign moves vx0 of both hosts into namespaces of their own, as Docker does, and returns these.
func (p *pair) moveForeign(t *testing.T) *pair {
	t.Helper()
	away := new(pair)
	for i := range away.ns {
		p.enter(t, i)
		away.ns[i] = linktest.New(t)
		linktest.Must(t, netns.Set(p.ns[i]))
		linktest.Must(t, netlink.LinkSetNsFd(linktest.Device(t, "vx0"), int(away.ns[i])), netns.Set(away.ns[i]))
		linktest.Must(t, link.SetUp("vx0"), link.AddAddress("vx0", netip.PrefixFrom(foreign(i), 24)))
	}
	return away
}

// foreignWorks waits until the other overlay works, and then expects no loss.
func (p *pair) foreignWorks(t *testing.T) {
	t.Helper()
	p.enter(t, 0)
	linktest.Await(t, "answer through the other overlay", func() bool { return echoes(t, foreign(1), linktest.Patience/100) })
	for range 5 { // each has other source ports
		p.exchange(t, foreign, 1300)
	}
}

func TestPortIsShared(t *testing.T) {
	for family := range underlays {
		for _, first := range []string{"overlayd", "the kernel"} {
			t.Run(fmt.Sprint(family, ", ", first, " first"), func(t *testing.T) {
				p := newPair(t)
				var hosts [2]*host
				if first == "overlayd" {
					hosts = p.startBoth(t, family)
				}
				// Only tc can tell the frames of host 1 from overlayd's.
				p.addForeign(t, 0, family, 7, 0)
				p.addForeign(t, 1, family, 7, underlay.FirstPort)
				away := p.moveForeign(t)
				if first != "overlayd" {
					hosts = p.startBoth(t, family)
				}
				away.foreignWorks(t)
				p.exchange(t, overlay, 1300)
				p.stream(t)
				for _, h := range hosts {
					if problems := h.tell("problems").IDs; len(problems) > 0 {
						t.Errorf("problems: %v", problems)
					}
					linktest.Must(t, h.signal(syscall.SIGSTOP))
				}
				away.foreignWorks(t)
				for _, h := range hosts {
					h.kill()
				}
				away.foreignWorks(t)
			})
		}
	}
}

// Nothing announces a device that is created in another namespace. Its first frames make overlayd look for it.
func TestDeviceCreatedElsewhere(t *testing.T) {
	t.Parallel() // it mostly waits
	p := newPair(t)
	p.addForeign(t, 0, "IPv4", 7, 0)
	hosts := p.startBoth(t, "IPv4")
	p.enter(t, 1)
	away := linktest.New(t)
	linktest.Must(t, netns.Set(p.ns[1]), netlink.SetNetNsIdByFd(int(away), 77))
	p.enter(t, 0)
	hosts[0].gains(fastOut, 500, func() { echo(t, overlay(1)); time.Sleep(leisure) }) // the events of the start have passed
	p.enter(t, 1)
	device := kernelVXLAN("vx0", 1, "IPv4", 7, 0)
	device.Namespace = netlink.NsFd(away)
	linktest.Must(t, netlink.LinkAdd(device), netns.Set(away))
	linktest.Must(t, link.SetUp("vx0"), link.AddAddress("vx0", netip.PrefixFrom(foreign(1), 24)))
	p.enter(t, 0)
	linktest.Await(t, "answer through the other overlay", func() bool { return echoes(t, foreign(1), linktest.Patience/100) })
}

// A peer with the kernel's source ports reaches overlayd on a shared port, whatever networks overlayd has.
func TestSharedPortAndLowSourcePorts(t *testing.T) {
	for family, ends := range underlays {
		t.Run(family, func(t *testing.T) {
			p := newPair(t)
			p.addForeign(t, 1, family, 7, 0)
			p.addForeign(t, 0, family, 7, 0)
			n := red(0, family)
			n.Sealed = true
			h := p.startAt(t, 0, Config{Networks: []Network{n}})
			p.enter(t, 1)
			from := linktest.UDP(t, netip.AddrPortFrom(ends[1], 40000))
			linktest.Await(t, "datagram of an encrypted network", func() bool {
				sendToPort(t, from, ends[0], append([]byte("\x00ovs"), make([]byte, 100)...))
				return h.tell("status").Status.DatagramsIn > 0
			})

			n = blue(0, family)
			h.must(request{Op: "add", Network: &n})
			linktest.Must(t, netlink.LinkAdd(kernelVXLAN("blue0", 1, family, 42, 0)), link.SetUp("blue0"), link.AddAddress("blue0", netip.PrefixFrom(overlay(1), 24)))
			p.exchange(t, overlay, 1300)
			p.stream(t)
			p.foreignWorks(t)
		})
	}
}

// Unknown VNIs are counted while nobody shares the port.
func TestUnknownVNIsAroundSharing(t *testing.T) {
	p, ends := newPair(t), underlays["IPv4"]
	h := p.startAt(t, 0, Config{Networks: []Network{blue(0, "IPv4")}})
	p.enter(t, 1)
	from := linktest.UDP(t, netip.AddrPortFrom(ends[1], 40000))
	counted := func() {
		t.Helper()
		before := h.dropped(forward.VNIUnknown)
		linktest.Await(t, "frame of an unknown VNI", func() bool {
			sendToPort(t, from, ends[0], encapsulated(8, frametest.UDP4(frametest.Opts{}).Bytes()))
			return h.dropped(forward.VNIUnknown) > before
		})
	}
	counted()
	p.addForeign(t, 1, "IPv4", 7, 0)
	p.addForeign(t, 0, "IPv4", 7, 0)
	p.foreignWorks(t)
	p.enter(t, 0)
	linktest.Must(t, netlink.LinkDel(linktest.Device(t, "vx0")))
	counted()
}

// Two overlays with one VNI both work, and the clash is reported until it ends.
func TestVNIClash(t *testing.T) {
	c := newCluster(t)
	reported := func(want bool) {
		t.Helper()
		for _, h := range c.hosts {
			linktest.Await(t, fmt.Sprint("report of the clash to be ", want), func() bool { return slices.Contains(h.tell("problems").IDs, "vni_clash") == want })
		}
	}
	for i := range c.hosts {
		c.addForeign(t, i, "IPv4", 42, 0)
	}
	reported(true)
	c.foreignWorks(t)
	reaches(t, c.containers[0], inside4(1), 1400)
	reaches(t, c.containers[0], inside4(1), 4000) // the fast path leaves fragments to the workers
	for i := range c.hosts {
		c.enter(t, i)
		linktest.Must(t, netlink.LinkDel(linktest.Device(t, "vx0")))
	}
	reported(false)
}
