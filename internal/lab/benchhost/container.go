//go:build linux

package benchhost

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// Device names.
const (
	Device      = "eth0" // in a container
	bridgeName  = "br0"
	vxlanDevice = "vxlan0"
)

// Tunnel describes the kernel VXLAN device of a Container.
type Tunnel struct {
	Local, Remote netip.Addr
	VNI, MTU      int
	Port          int
	// FewPorts limits the device to 256 source ports, so that new flows cannot fill a conntrack table.
	FewPorts bool
}

// Container is a network namespace that stands in for a container. Its zero value has nothing to close.
type Container struct {
	*Namespace
	Sandbox *Namespace // has the bridge and the VXLAN device, as with Docker's overlay driver; nil = there are none
}

// NewContainer creates a container behind a kernel VXLAN device, whose socket is in the namespace of the calling thread.
func NewContainer(t Tunnel, address netip.Prefix) (*Container, error) {
	c := new(Container)
	if err := c.build(t, address); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Container) build(t Tunnel, address netip.Prefix) (err error) {
	c.Sandbox, err = NewNamespace()
	if err != nil {
		return err
	}
	c.Namespace, err = NewNamespace()
	if err != nil {
		return err
	}
	// The device is created here and then moved. An overlayd that shares the port notices only that.
	dev := &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprintf("bench%d", t.VNI), MTU: t.MTU},
		VxlanId:   t.VNI, SrcAddr: t.Local.AsSlice(), Group: t.Remote.AsSlice(), Port: t.Port, Learning: true,
	}
	if t.FewPorts {
		dev.PortLow, dev.PortHigh = 49152, 49152+256
	}
	if err := netlink.LinkAdd(dev); err != nil {
		return fmt.Errorf("create a VXLAN device, which needs the kernel module vxlan: %w", err)
	}
	if err := netlink.LinkSetNsFd(dev, c.Sandbox.FD()); err != nil {
		return errors.Join(fmt.Errorf("move the VXLAN device: %w", err), netlink.LinkDel(dev))
	}
	if err := c.Sandbox.Do(func() error { return c.bridge(dev.Name, t.MTU) }); err != nil {
		return fmt.Errorf("set up a VXLAN device on UDP port %d: %w", t.Port, err)
	}
	return c.Configure(address)
}

// bridge connects the container to the VXLAN device. It runs in the sandbox.
func (c *Container) bridge(device string, mtu int) error {
	vxlan, err := netlink.LinkByName(device)
	if err != nil {
		return err
	}
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName, MTU: mtu}, MulticastSnooping: new(false)} // as overlayd's
	veth := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: "veth0", MTU: mtu},
		PeerName:  Device, PeerNamespace: netlink.NsFd(c.FD()), PeerMTU: uint32(mtu),
	}
	return cmp.Or(netlink.LinkSetName(vxlan, vxlanDevice), netlink.LinkAdd(bridge), netlink.LinkAdd(veth),
		netlink.LinkSetMaster(veth, bridge), netlink.LinkSetMaster(vxlan, bridge),
		netlink.LinkSetUp(vxlan), netlink.LinkSetUp(veth), netlink.LinkSetUp(bridge))
}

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
	if c.Sandbox != nil {
		err = c.Sandbox.Do(func() error {
			if l, missing := netlink.LinkByName(vxlanDevice); missing == nil {
				return netlink.LinkDel(l)
			}
			return nil
		})
	}
	return errors.Join(err, c.Namespace.Close(), c.Sandbox.Close())
}
