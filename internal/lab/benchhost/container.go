//go:build linux

package benchhost

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Device names.
const (
	Device     = "eth0" // in a container
	bridgeName = "br0"
)

// Container is a network namespace that stands in for a container. Its zero value has nothing to close.
type Container struct {
	*Namespace
	Sandbox *Namespace // has the tunnel, and a bridge as with Docker's overlay driver or else routes; nil = there is none

	address netip.Prefix
	tunnel  string // the name of the device in the sandbox
}

// NewContainer creates a container behind a tunnel of the kernel, whose outer packets are in the namespace of the calling thread.
func NewContainer(t Tunnel, address netip.Prefix) (*Container, error) {
	c := &Container{address: address}
	t.Kind = cmp.Or(t.Kind, VXLAN)
	if err := c.build(t); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Container) build(t Tunnel) (err error) {
	c.Sandbox, err = NewNamespace()
	if err != nil {
		return err
	}
	c.Namespace, err = NewNamespace()
	if err != nil {
		return err
	}
	// The device is created here and then moved. An overlayd that shares the port notices only that.
	dev := t.link()
	err = netlink.LinkAdd(dev)
	if errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("the kernel has no %s: install its module %s", t.Kind, t.module())
	}
	if err != nil {
		return fmt.Errorf("create a %s device: %w", t.Kind, err)
	}
	if err := netlink.LinkSetNsFd(dev, c.Sandbox.FD()); err != nil {
		return errors.Join(fmt.Errorf("move the %s device: %w", t.Kind, err), netlink.LinkDel(dev))
	}
	connect := c.route
	if t.Kind.carriesEthernet() {
		connect = c.bridge
	}
	err = c.Sandbox.Do(func() error {
		device, err := netlink.LinkByName(dev.Attrs().Name)
		if err != nil {
			return err
		}
		if err := netlink.LinkSetName(device, t.Kind.device()); err != nil {
			return err
		}
		c.tunnel = t.Kind.device()
		return connect(&t, device)
	})
	if err != nil {
		return fmt.Errorf("set up %s: %w", t.String(), err)
	}
	if err := c.Configure(c.address); err != nil || t.Kind.carriesEthernet() {
		return err
	}
	return c.Do(func() error { return netlink.RouteAdd(&netlink.Route{Dst: hostRoute(t.Peer), Gw: t.Gateway.AsSlice()}) })
}

// veth returns the pair whose other end is the container's Device.
func (c *Container) veth(mtu int) *netlink.Veth {
	return &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: "veth0", MTU: mtu},
		PeerName:  Device, PeerNamespace: netlink.NsFd(c.FD()), PeerMTU: uint32(mtu),
	}
}

// bridge connects the container to a tunnel that carries Ethernet frames. It runs in the sandbox.
func (c *Container) bridge(t *Tunnel, device netlink.Link) error {
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName, MTU: t.MTU}, MulticastSnooping: new(false)} // as overlayd's
	veth := c.veth(t.MTU)
	return cmp.Or(netlink.LinkAdd(bridge), netlink.LinkAdd(veth),
		netlink.LinkSetMaster(veth, bridge), netlink.LinkSetMaster(device, bridge),
		netlink.LinkSetUp(device), netlink.LinkSetUp(veth), netlink.LinkSetUp(bridge))
}

// route connects the container to a tunnel that carries IP packets. It runs in the sandbox.
func (c *Container) route(t *Tunnel, device netlink.Link) error {
	if t.Kind == WireGuard {
		if err := configureWireGuard(device.Attrs().Index, t); err != nil {
			return err
		}
	}
	veth := c.veth(t.MTU)
	gateway := &netlink.Addr{IPNet: hostRoute(t.Gateway), Peer: hostRoute(c.address.Addr())}
	return cmp.Or(sysctl.Write("net/ipv4/ip_forward", "1"), netlink.LinkSetMTU(device, t.MTU), netlink.LinkSetUp(device),
		netlink.LinkAdd(veth), netlink.AddrAdd(veth, gateway), netlink.LinkSetUp(veth),
		netlink.RouteAdd(&netlink.Route{LinkIndex: device.Attrs().Index, Dst: hostRoute(t.Peer), Scope: netlink.SCOPE_LINK}))
}

func hostRoute(a netip.Addr) *net.IPNet { return netlink.NewIPNet(a.AsSlice()) }

// Configure gives the container's Device an address and sets it up.
func (c *Container) Configure(address netip.Prefix) error {
	return c.Do(func() error {
		eth, err := netlink.LinkByName(Device)
		if err == nil {
			a := &netlink.Addr{IPNet: &net.IPNet{IP: address.Addr().AsSlice(), Mask: net.CIDRMask(address.Bits(), address.Addr().BitLen())}}
			err = cmp.Or(netlink.AddrAdd(eth, a), netlink.LinkSetUp(eth))
		}
		if err != nil {
			return fmt.Errorf("give a container the address %v: %w", address, err)
		}
		return nil
	})
}

// Close removes the container, and frees the UDP port before it returns.
func (c *Container) Close() (err error) {
	if c.tunnel != "" {
		err = c.Sandbox.Do(func() error {
			if l, missing := netlink.LinkByName(c.tunnel); missing == nil {
				return netlink.LinkDel(l)
			}
			return nil
		})
	}
	return errors.Join(err, c.Namespace.Close(), c.Sandbox.Close())
}
