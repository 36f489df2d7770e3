package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// shape lists the sizes, addresses and routes of a device in the current namespace.
func shape(t *testing.T, device string) (out []string) {
	t.Helper()
	l, err := netlink.LinkByName(device)
	if err != nil {
		return []string{err.Error()}
	}
	a := l.Attrs()
	out = append(out, fmt.Sprint(a.HardwareAddr, a.MTU, a.TxQLen, a.MasterIndex, a.RawFlags&(unix.IFF_UP|unix.IFF_NOARP)))
	addresses, err := netlink.AddrList(l, netlink.FAMILY_ALL)
	for _, x := range addresses {
		out = append(out, x.IPNet.String())
	}
	routes, rerr := netlink.RouteList(l, netlink.FAMILY_ALL)
	for _, r := range routes {
		if r.Dst == nil || !r.Dst.IP.IsLinkLocalUnicast() {
			out = append(out, fmt.Sprint(r.Dst, r.Gw, r.Src, r.Scope, r.Protocol, r.Priority))
		}
	}
	if errors.Join(err, rerr) != nil {
		return nil // something has changed meanwhile
	}
	slices.Sort(out)
	return out
}

// flushAddresses is `ip address flush`.
func flushAddresses(l netlink.Link) error {
	addresses, err := netlink.AddrList(l, netlink.FAMILY_ALL)
	for _, a := range addresses {
		if e := netlink.AddrDel(l, &a); !errors.Is(e, unix.EADDRNOTAVAIL) { // a secondary address goes with the primary one
			err = errors.Join(err, e)
		}
	}
	return err
}

// flushRoutes is `ip route flush` for both families.
func flushRoutes(l netlink.Link) error {
	routes, err := netlink.RouteList(l, netlink.FAMILY_ALL)
	for _, r := range routes {
		if e := netlink.RouteDel(&r); !errors.Is(e, unix.ESRCH) {
			err = errors.Join(err, e)
		}
	}
	return err
}

func downAndUp(l netlink.Link) error {
	return errors.Join(netlink.LinkSetDown(l), netlink.LinkSetUp(l))
}

// Changes to a container's interface are reverted. An interface that was set down stays down, and the status gives the
// fix.
func TestChangedContainersHeal(t *testing.T) {
	t.Parallel() // it mostly waits
	c := newCluster(t)
	h, container := c.hosts[0], c.containers[0]
	var whole []string
	linktest.Await(t, "interface that is ready", func() bool {
		before := whole
		c.within(t, 0)(func() { whole = shape(t, "eth0") })
		return len(whole) > 7 && slices.Equal(before, whole)
	})
	t.Logf("%q", whole)
	for _, s := range []struct {
		name  string
		spoil func(netlink.Link) error
	}{
		{"addresses flushed", flushAddresses},
		{"routes flushed", flushRoutes},
		{"down and up", downAndUp},
		{"MTU", func(l netlink.Link) error { return netlink.LinkSetMTU(l, 1000) }},
		{"MAC", func(l netlink.Link) error { return netlink.LinkSetHardwareAddr(l, []byte{2, 9, 9, 9, 9, 9}) }},
		{"IPv6 off", func(l netlink.Link) error {
			linktest.Setting(t, "net/ipv6/conf/eth0/disable_ipv6", "1")
			return nil
		}},
		{"ARP off", netlink.LinkSetARPOff},
		{"removed", netlink.LinkDel},
		{"down for a while", func(l netlink.Link) error {
			err := netlink.LinkSetDown(l)
			says := "ip netns exec " + container + " ip link set eth0 up"
			linktest.Await(t, "word of the interface that is down", func() bool { return strings.Contains(h.network().Problem, says) })
			return errors.Join(err, netlink.LinkSetUp(l))
		}},
	} {
		t.Run(s.name, func(t *testing.T) {
			c.within(t, 0)(func() { linktest.Must(t, s.spoil(linktest.Device(t, "eth0"))) })
			var now []string
			defer func() {
				if t.Failed() {
					t.Errorf("the interface has\n%q, want\n%q\n%s", now, whole, h.must(request{Op: "log"}).Text)
				}
			}()
			linktest.Await(t, "healing", func() bool {
				c.within(t, 0)(func() { now = shape(t, "eth0") })
				return slices.Equal(now, whole) && h.network().Problem == ""
			})
			for _, to := range []netip.Addr{inside4(1), inside6(1)} {
				reaches(t, container, to, 1000)
			}
		})
	}
	t.Run("renamed", func(t *testing.T) {
		c.within(t, 0)(func() {
			l := linktest.Device(t, "eth0")
			linktest.Must(t, netlink.LinkSetDown(l), netlink.LinkSetName(l, "lan"), netlink.LinkSetUp(l))
		})
		linktest.Await(t, "healing", func() bool {
			var now []string
			c.within(t, 0)(func() { now = shape(t, "lan") })
			return slices.Equal(now, whole)
		})
		linktest.Await(t, "the new name", func() bool { return h.must(request{Op: "attachments", Name: "blue"}).Attached[0].Interface == "lan" })
	})
}

// A container that has its address on a bridge of its own keeps it there.
func TestBridgesInContainersStay(t *testing.T) {
	c := newCluster(t)
	h := c.hosts[0]
	mac := endpoint(0, "").MAC
	c.within(t, 0)(func() {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0", HardwareAddr: mac[:]}}
		linktest.Must(t, netlink.LinkAdd(bridge), netlink.LinkSetUp(bridge))
		l := linktest.Device(t, "eth0")
		linktest.Must(t, netlink.LinkSetMaster(l, bridge), flushAddresses(l), link.AddAddress("br0", netip.PrefixFrom(inside4(0), 24)))
	})
	reaches(t, c.containers[0], inside4(1), 56)
	h.must(request{Op: "reconcile"})
	if n := h.must(request{Op: "reconcile"}).Number; n != 0 {
		t.Errorf("%d things were healed", n)
	}
	c.within(t, 0)(func() {
		if all, err := netlink.AddrList(linktest.Device(t, "eth0"), netlink.FAMILY_V4); err != nil || len(all) != 0 {
			t.Errorf("eth0 has %v, %v", all, err)
		}
	})
	reaches(t, c.containers[0], inside4(1), 56)
}

// The gateway interface is restored after any change.
func TestHostPortHeals(t *testing.T) {
	t.Parallel() // it mostly waits
	c := newOpenCluster(t)
	const port = "ovh-42"
	var whole []string
	linktest.Await(t, "port that is ready", func() bool {
		before := whole
		c.on(t, 0)(func() { whole = shape(t, port) })
		return len(whole) > 5 && slices.Equal(before, whole)
	})
	c.on(t, 1)(func() { linktest.Serve(t, 80) })
	for _, s := range []struct {
		name  string
		spoil func(netlink.Link) error
	}{
		{"addresses flushed", flushAddresses},
		{"down", netlink.LinkSetDown},
		{"down and up", downAndUp},
		{"MTU", func(l netlink.Link) error { return netlink.LinkSetMTU(l, 1000) }},
		{"renamed", func(l netlink.Link) error { return errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, "lan")) }},
		{"in a bridge", enslave},
		{"removed", netlink.LinkDel},
	} {
		t.Run(s.name, func(t *testing.T) {
			c.on(t, 0)(func() { linktest.Must(t, s.spoil(linktest.Device(t, port))) })
			var now []string
			defer func() {
				if t.Failed() {
					t.Errorf("the port has\n%q, want\n%q\n%s", now, whole, c.hosts[0].must(request{Op: "log"}).Text)
				}
			}()
			linktest.Await(t, "healing", func() bool {
				c.on(t, 0)(func() { now = shape(t, port) })
				return slices.Equal(now, whole)
			})
			speaks(t, c.within(t, 0), "tcp", underlays["IPv4"][1], 80, underlays["IPv4"][0])
		})
	}
}

// An interface that a container runtime has configured gets back what the tool gave it.
func TestChangedHandoversHeal(t *testing.T) {
	t.Parallel() // it mostly waits
	c := newCluster(t)
	h, container := c.hosts[0], linktest.Named(t, "tool")
	a := endpoint(5, "/run/netns/"+container)
	a.Handover, a.Interface = true, "ov5"
	c.hosts[1].must(request{Op: "map", Name: "blue", Mapping: mapping(5, 0)})
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	c.on(t, 0)(func() { // the tool
		ns, err := netns.GetFromName(container)
		linktest.Must(t, err)
		defer ns.Close()
		linktest.Must(t, netlink.LinkSetNsFd(linktest.Device(t, "ov5"), int(ns)))
	})
	linktest.In(t, container, func() {
		l := linktest.Device(t, "ov5")
		linktest.Must(t, netlink.LinkSetName(l, "eth0"), link.AddAddress("eth0", a.Addresses[0]), link.SetUp("eth0"),
			netlink.RouteAdd(&netlink.Route{LinkIndex: l.Attrs().Index, Gw: gateway4.AsSlice()}))
	})
	reaches(t, container, inside4(1), 56)
	h.must(request{Op: "reconcile"}) // which sees what the tool has done
	for name, spoil := range map[string]func(netlink.Link) error{"addresses flushed": flushAddresses, "routes flushed": flushRoutes, "down and up": downAndUp} {
		linktest.In(t, container, func() { linktest.Must(t, spoil(linktest.Device(t, "eth0"))) })
		linktest.Await(t, "healing: "+name, func() bool {
			healed := false
			linktest.In(t, container, func() {
				routes, err := netlink.RouteList(linktest.Device(t, "eth0"), netlink.FAMILY_V4)
				routes = slices.DeleteFunc(routes, func(r netlink.Route) bool { return r.Dst != nil && r.Dst.IP.IsLinkLocalUnicast() }) // to the DNS server
				healed = err == nil && len(routes) == 2 && slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(gateway4.AsSlice()) })
			})
			return healed
		})
		reaches(t, container, inside4(1), 56)
	}
}

// A runtime moves an interface into its container before it sets it up. Only an interface that goes down afterwards is a problem.
func TestHandoverIsDownAtFirst(t *testing.T) {
	c := newCluster(t)
	h, container := c.hosts[0], linktest.Named(t, "tool")
	a := endpoint(5, "/run/netns/"+container)
	a.Handover, a.Interface = true, "ov5"
	h.must(request{Op: "attach", Name: "blue", Attach: &a})
	c.on(t, 0)(func() {
		ns, err := netns.GetFromName(container)
		linktest.Must(t, err)
		defer ns.Close()
		linktest.Must(t, netlink.LinkSetNsFd(linktest.Device(t, "ov5"), int(ns)))
	})
	for _, step := range []struct {
		name     string
		change   func(device string) error
		reported bool
	}{
		{"moved", link.SetDown, false},
		{"configured", func(device string) error {
			return errors.Join(link.AddAddress(device, a.Addresses[0]), link.SetUp(device))
		}, false},
		{"set down", link.SetDown, true},
	} {
		linktest.In(t, container, func() { linktest.Must(t, step.change("ov5")) })
		h.must(request{Op: "reconcile"})
		if problem := h.network().Problem; strings.Contains(problem, "ov5 is down") != step.reported {
			t.Errorf("%s: the problem is %q", step.name, problem)
		}
	}
}

// A container has two interfaces on one network, and is reached at the addresses of both.
func TestTwoInterfacesOfAContainer(t *testing.T) {
	c := newCluster(t)
	c.hosts[1].must(request{Op: "map", Name: "blue", Mapping: mapping(7, 0)})
	second := endpoint(7, c.containers[0])
	if got := c.hosts[0].must(request{Op: "attach", Name: "blue", Attach: &second}).Attached[0]; got.Interface != "eth1" {
		t.Errorf("attached %+v", got)
	}
	for _, i := range []int{7, 0} {
		reaches(t, c.containers[1], inside4(i), 56)
		reaches(t, c.containers[1], inside6(i), 56)
	}
	for _, device := range []string{"eth1", "eth0"} {
		c.within(t, 0)(func() { linktest.Must(t, flushAddresses(linktest.Device(t, device))) })
	}
	for _, i := range []int{0, 7} {
		reaches(t, c.containers[1], inside4(i), 56)
		reaches(t, c.containers[1], inside6(i), 56)
	}
}
