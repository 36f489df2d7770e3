//go:build linux

package link

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// ErrNotConnected means that a container has no interface of that ID.
var ErrNotConnected = errors.New("the container's interface is gone")

// maxInterfaces is how many names are tried for an interface.
const maxInterfaces = 1000

// awaitPause is how long Await waits between two looks.
const awaitPause = time.Millisecond

// endpointMark is what the alias of a veth begins with at its end in the sandbox; the ID follows.
const endpointMark = "overlayd endpoint "

// Veth says how the interface of a container ought to be.
type Veth struct {
	ID         string // names it across restarts
	Interface  string // "" = the first of eth0, eth1 and so on that is free
	MAC        addr.MAC
	Addresses  []netip.Prefix
	Gateways   []netip.Addr // of default routes
	OnLink     []netip.Addr // outside of the subnets of Addresses, and yet reached by this interface
	MTU        int
	TxQueueLen int // frames
	GSOMaxSize int // as in SetGSOMaxSize, where that can be had; 0 = as it is
	// Former are the network's configured gateways. A default route by way of one that is not among Gateways is removed.
	Former []netip.Addr
	// Preferred are gateways whose default routes win over those that the container has from other networks.
	Preferred []netip.Addr

	Apart  bool // the container has other interfaces on the network
	Router bool // it is the host's port on the network, by which it routes for the containers; Interface is stated
	Proxy  bool // it is the host's, which routes to containers behind it that the network does not know
	// Lowered is what the last Connect returned of the routes whose sizes it has lowered, so that they can grow back.
	Lowered Lowered
	Given   Given // of an interface that was offered: what Resize returned last
	Again   bool  // something of that was missing at the last look already
}

// Connected is what came of Connect.
type Connected struct {
	Interface string       // name in the container
	Made      bool         // it was not there before
	Note      string       // what is otherwise than asked for, and left so; "" if nothing is
	Elsewhere []netip.Addr // gateways by way of which there is no default route, because there is another
	// Lowered holds the routes by way of the interface that stated sizes above its MTU, and now do not.
	Lowered  Lowered
	Repaired []string // what was otherwise than asked for and is not any more, a few words each
	Down     bool     // somebody has set the interface down; its addresses and routes wait until it is up
	Aside    bool     // its addresses and routes were not looked at
	Given    Given
	Lacks    bool // something of Veth.Given is missing; a tool may be about to change it
}

// HostEnd returns the name of the end in the sandbox of the veth with this ID.
func HostEnd(id string) string {
	sum := sha256.Sum256([]byte(id))
	return "v" + hex.EncodeToString(sum[:7]) // 15 bytes, all that a name may have
}

// Connect gives a container an interface whose other end is in the sandbox, or repairs the one that it has, and sets it up. That
// end is for the caller to make a port, by Repair. With create false, the error is ErrNotConnected if there is none. On
// any error a new interface is removed again.
func (s *Sandbox) Connect(c *Namespace, v Veth, create bool) (Connected, error) {
	return s.connect(c, v, s.peer, create, true)
}

// Restore is Connect for an interface that the container has had. If somebody has set it down, it stays so. If somebody has moved
// it to another namespace, it stays there, and the error is ErrMoved.
func (s *Sandbox) Restore(c *Namespace, v Veth) (Connected, error) {
	return s.connect(c, v, s.farEnd, true, v.Router)
}

func (s *Sandbox) connect(c *Namespace, v Veth, find func(*Namespace, string) (int, error), create, up bool) (Connected, error) {
	var out Connected
	if c.ID() == s.ID() {
		return out, fmt.Errorf("%s is the sandbox of the network: give the container's network namespace", c.path)
	}
	index, err := find(c, v.ID)
	if errors.Is(err, ErrNotConnected) && create {
		index, err = s.newVeth(c, v)
		out.Made = err == nil
	}
	if err != nil {
		return out, err
	}
	if err := c.Do(func() error { return configure(index, v, up || out.Made, &out) }); err != nil {
		if out.Made {
			err = errors.Join(err, s.Disconnect(v.ID))
		}
		return out, err
	}
	return out, nil
}

// Await waits until both ends of the veth with this ID pass packets, or until the time is over, and reports whether they do.
// A device that has got its carrier drops what it is to send, and what comes from it does not pass the bridge, until the kernel has
// taken note of that, which it does by the way: soon, or with many devices up to a second later.
func (s *Sandbox) Await(c *Namespace, id string, most time.Duration) (bool, error) {
	index, err := s.peer(c, id)
	if err != nil {
		return false, err
	}
	near := func() (netlink.Link, error) { return linkByName(HostEnd(id)) }
	far := func() (netlink.Link, error) { return netlink.LinkByIndex(index) }
	end := time.Now().Add(most)
	for {
		up := 0
		for _, e := range []struct {
			do   func(func() error) error
			find func() (netlink.Link, error)
		}{{s.Do, near}, {c.Do, far}} {
			err := e.do(func() error {
				l, err := e.find()
				if err == nil && l.Attrs().OperState == netlink.OperUp {
					up++
				}
				return err
			})
			if err != nil {
				return false, fmt.Errorf("wait for the interface of the container %s: %w", c.path, err)
			}
		}
		if up == 2 || !time.Now().Before(end) {
			return up == 2, nil
		}
		time.Sleep(awaitPause)
	}
}

// peer returns the index in the container of the interface with this ID. The error is ErrNotConnected if there is
// none; a veth of this ID to another namespace is removed.
func (s *Sandbox) peer(c *Namespace, id string) (index int, err error) {
	index, err = s.farEnd(c, id)
	if errors.Is(err, ErrMoved) {
		return 0, errors.Join(ErrNotConnected, s.Disconnect(id))
	}
	return index, err
}

// mark is what the alias of the end in the sandbox begins with.
func (v *Veth) mark() string {
	if v.Router {
		return routerMark
	}
	return endpointMark
}

// vethQueues is how many queues a veth has in either direction. The kernel would make as many as there are CPUs, which takes 4 KB of its
// memory for each at either end. They matter where one end has an XDP program or joins packets (GRO): otherwise each CPU has a
// queue of its own for what comes by any veth.
const vethQueues = 1

// newVeth makes a veth pair, the far end straight in the container.
func (s *Sandbox) newVeth(c *Namespace, v Veth) (index int, err error) {
	if v.Router { // a sandbox that has lost its name may still have one, while a process keeps it
		if err := c.Do(func() error { return removeVeth(v.Interface, routerMark) }); err != nil {
			return 0, err
		}
	}
	err = s.Do(func() error {
		c.mu.RLock()
		defer c.mu.RUnlock()
		name := v.Interface
		for i := 0; ; i++ {
			if v.Interface == "" {
				name = fmt.Sprintf("eth%d", i)
			}
			err := netlink.LinkAdd(&netlink.Veth{
				LinkAttrs: netlink.LinkAttrs{Name: HostEnd(v.ID), MTU: v.MTU, TxQLen: v.TxQueueLen, NumTxQueues: vethQueues, NumRxQueues: vethQueues},
				PeerName:  name, PeerNamespace: netlink.NsFd(c.fd), PeerMTU: uint32(v.MTU),
				PeerTxQLen: v.TxQueueLen, PeerHardwareAddr: v.MAC[:],
			})
			switch {
			case err == nil:
			case errors.Is(err, unix.EEXIST) && v.Interface == "" && i < maxInterfaces:
				continue
			case errors.Is(err, unix.EEXIST):
				return fmt.Errorf("the container %s has a device %q already: choose another name", c.path, name)
			default:
				return fmt.Errorf("make interface %q of the container %s: %w%s", name, c.path, err, privilegeHint(err))
			}
			break
		}
		l, err := linkByName(HostEnd(v.ID))
		if err == nil {
			if index = l.Attrs().ParentIndex; index <= 0 {
				err = errors.New("the kernel does not say where its other end is")
			} else {
				err = netlink.LinkSetAlias(l, v.mark()+v.ID)
			}
		}
		if err != nil {
			return errors.Join(fmt.Errorf("device %q: %w", HostEnd(v.ID), err), removeVeth(HostEnd(v.ID), ""))
		}
		return nil
	})
	return index, err
}

func (c *Connected) note(format string, args ...any) {
	if c.Note != "" {
		c.Note += "; "
	}
	c.Note += fmt.Sprintf(format, args...)
}

// Has reports whether there is an interface with this ID, wherever its other end is.
func (s *Sandbox) Has(id string) (is bool, err error) {
	err = s.Do(func() error {
		_, err := linkByName(HostEnd(id))
		if is = err == nil; errors.Is(err, errNoDevice) {
			return nil
		}
		return err
	})
	return is, err
}

// Disconnect removes the interface with this ID, in the container and here. That there is none is no error.
func (s *Sandbox) Disconnect(id string) error {
	return s.Do(func() error { return removeVeth(HostEnd(id), "") })
}

// removeVeth removes a veth whose alias begins with mark. That there is none, or another device with the name, is no error.
func removeVeth(dev, mark string) error {
	l, err := linkByName(dev)
	if err == nil && l.Type() == "veth" && strings.HasPrefix(l.Attrs().Alias, mark) {
		err = netlink.LinkDel(l)
	}
	if err != nil && !errors.Is(err, errNoDevice) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("device %q: remove it: %w%s", dev, err, privilegeHint(err))
	}
	return nil
}

// Inventory returns the tags of the interfaces that have an end in the sandbox, by ID, and the MTU of the bridge, or 0.
func (s *Sandbox) Inventory() (tags map[string]uint32, mtu int, err error) {
	tags = map[string]uint32{}
	err = s.Do(func() error {
		links, err := whole(netlink.LinkList)
		if err != nil {
			return fmt.Errorf("list the devices of sandbox %s: %w", s.name, err)
		}
		for _, l := range links {
			a := l.Attrs()
			if a.Name == SandboxBridge {
				mtu = a.MTU
			}
			for _, mark := range []string{endpointMark, routerMark} {
				if id, ok := strings.CutPrefix(a.Alias, mark); ok && a.Name == HostEnd(id) {
					tags[id] = a.Group
				}
			}
		}
		return nil
	})
	return tags, mtu, err
}

// SetTag stores a number with an interface for the next process, as the device group of its end in the sandbox.
func (s *Sandbox) SetTag(id string, tag uint32) error {
	return s.Do(func() error {
		return change(HostEnd(id), "set its group", func(l netlink.Link) error { return netlink.LinkSetGroup(l, int(tag)) })
	})
}

// EndsIn returns nil if the interface with this ID is in c. Otherwise the error is ErrNotConnected or ErrMoved.
func (s *Sandbox) EndsIn(c *Namespace, id string) error {
	_, err := s.farEnd(c, id)
	return err
}
