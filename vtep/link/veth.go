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
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// ErrNotConnected means that a container has no interface of that ID.
var ErrNotConnected = errors.New("the container's interface is gone")

// maxInterfaces is how many names are tried for an interface.
const maxInterfaces = 1000

// awaitPause is the polling interval of Await.
const awaitPause = time.Millisecond

// endpointMark is the alias prefix of a veth's sandbox end. The ID follows.
const endpointMark = "overlayd endpoint "

// hostEndPrefix is the name prefix of that end. A hash of the ID follows.
const hostEndPrefix = "v"

// Veth is the desired state of a container's interface.
type Veth struct {
	ID         string // stable across restarts
	Interface  string // "" = the first free ethN
	MAC        addr.MAC
	Addresses  []netip.Prefix
	Gateways   []netip.Addr // of default routes
	OnLink     []netip.Addr // on-link hosts outside the subnets of Addresses
	MTU        int
	TxQueueLen int // frames
	GSOMaxSize int // see SetGSOMaxSize; best effort; 0 = unchanged
	// Former lists the network's configured gateways. A default route via one that is not in Gateways is removed.
	Former []netip.Addr
	// Preferred are gateways whose default routes win over those that the container has from other networks.
	Preferred []netip.Addr

	Apart  bool // the container has other interfaces on the network
	Router bool // this is the host's gateway interface; Interface is required
	// HostOnly, with Router, leaves out the sysctls that published ports need.
	HostOnly bool
	Proxy    bool // this is a host interface that does proxy ARP for routed containers
	// Lowered is Connected.Lowered from the last Connect. It lets the route sizes be restored.
	Lowered Lowered
	Given   Given // for an offered interface: the result of the last Resize
	Again   bool  // part of Given was already missing at the last check
}

// Connected is the result of Connect.
type Connected struct {
	Interface string       // name in the container
	Made      bool         // the interface was created
	Note      string       // deviations from the desired state that were left alone; "" if none
	Elsewhere []netip.Addr // gateways that are unused because another default route wins
	// Lowered holds the interface's routes whose mtu or advmss was lowered to fit its MTU.
	Lowered  Lowered
	Repaired []string // short description of each repair
	Down     bool     // the interface was set down; addresses and routes are restored once it is up
	Aside    bool     // addresses and routes were not checked
	Given    Given
	Lacks    bool // part of Veth.Given is missing; the runtime may be changing it
}

// HostEnd returns the name of the sandbox end of the veth with this ID.
func HostEnd(id string) string {
	sum := sha256.Sum256([]byte(id))
	return hostEndPrefix + hex.EncodeToString(sum[:7]) // 15 bytes, the limit for an interface name
}

// Connect creates or repairs the veth between a container and the sandbox, and sets it up. The caller must add the
// sandbox end to the bridge with Repair. If create is false, a missing veth returns ErrNotConnected. On error a newly
// created veth is removed.
func (s *Sandbox) Connect(c *Namespace, v Veth, create bool) (Connected, error) {
	return s.connect(c, v, s.peer, create, true)
}

// Restore is Connect for a previously attached container. An interface that was set down stays down. One that was moved
// to another namespace stays there, and the error is ErrMoved.
func (s *Sandbox) Restore(c *Namespace, v Veth) (Connected, error) {
	return s.connect(c, v, s.farEnd, true, v.Router)
}

func (s *Sandbox) connect(c *Namespace, v Veth, find func(*Namespace, string) (int, error), create, up bool) (Connected, error) {
	var out Connected
	if c.ID() == s.ID() {
		return out, fmt.Errorf("%s is the bridge namespace of the network: give the container's network namespace", c.path)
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

// Await waits up to most for both ends of a veth to become operational, and reports whether they did. The kernel
// processes a carrier change asynchronously, up to a second later with many devices. Until then the device drops
// outgoing frames, and the bridge does not forward from it.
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

// mark returns the alias prefix of the sandbox end.
func (v *Veth) mark() string {
	if v.Router {
		return gatewayMark
	}
	return endpointMark
}

// vethQueues is the number of RX and TX queues of a veth. By default the kernel allocates one per CPU, at 4 KB each per
// end. They help only with XDP or GRO; otherwise veths use the per-CPU backlog queues.
const vethQueues = 1

// newVeth creates a veth pair with its peer directly in the container.
func (s *Sandbox) newVeth(c *Namespace, v Veth) (index int, err error) {
	if v.Router { // an old, unnamed sandbox may still hold the gateway interface
		if err := c.Do(func() error { return removeVeth(v.Interface, gatewayMark) }); err != nil {
			return 0, err
		}
	}
	err = s.Do(func() error {
		c.mu.RLock()
		defer c.mu.RUnlock()
		if err := addVethInto(c, v); err != nil {
			return err
		}
		var err error
		index, err = markVeth(v)
		if err != nil {
			return errors.Join(fmt.Errorf("device %q: %w", HostEnd(v.ID), err), removeVeth(HostEnd(v.ID), ""))
		}
		return nil
	})
	return index, err
}

// addVethInto creates a veth in the calling thread's namespace, with its peer in c. Without v.Interface, the peer gets the first free
// name of eth0, eth1 and so on. c.mu is held.
func addVethInto(c *Namespace, v Veth) error {
	name := v.Interface
	for i := 0; ; i++ {
		if v.Interface == "" {
			name = fmt.Sprintf("eth%d", i)
		}
		err := netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{
				Name: HostEnd(v.ID), MTU: v.MTU, TxQLen: v.TxQueueLen, NumTxQueues: vethQueues, NumRxQueues: vethQueues,
			},
			PeerName: name, PeerNamespace: netlink.NsFd(c.fd), PeerMTU: uint32(v.MTU),
			PeerTxQLen: v.TxQueueLen, PeerHardwareAddr: v.MAC[:],
		})
		switch {
		case err == nil:
			return nil
		case errors.Is(err, unix.EEXIST) && v.Interface == "" && i < maxInterfaces:
			continue
		case errors.Is(err, unix.EEXIST):
			return fmt.Errorf("the container %s has a device %q already: choose another name", c.path, name)
		default:
			return fmt.Errorf("make interface %q of the container %s: %w%s", name, c.path, err, privilegeHint(err))
		}
	}
}

// markVeth sets the alias by which a later process recognises a veth. It returns the index of the veth's peer.
func markVeth(v Veth) (peerIndex int, err error) {
	l, err := linkByName(HostEnd(v.ID))
	if err != nil {
		return 0, err
	}
	peerIndex = l.Attrs().ParentIndex
	if peerIndex <= 0 {
		return peerIndex, errors.New("the kernel did not report the index of its peer")
	}
	return peerIndex, netlink.LinkSetAlias(l, v.mark()+v.ID)
}

// RepairHostEnd restores the name and the alias of a veth's end in the sandbox, each by the other. Rules match the name. It describes
// each repair. A renamed end is down until the next Repair.
func (s *Sandbox) RepairHostEnd(id string, router bool) (repaired []string, err error) {
	var r repair
	v := Veth{ID: id, Router: router}
	err = s.Do(func() error {
		l, err := linkByName(HostEnd(id))
		if errors.Is(err, errNoDevice) {
			l, err = linkByAlias(v.mark() + id)
		}
		if errors.Is(err, errNoDevice) {
			return nil // Restore creates it
		}
		if err != nil {
			return err
		}
		r.alias(l, v.mark()+id)
		_, err = r.name(l, HostEnd(id))
		return errors.Join(r.err, err)
	})
	return r.done, err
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
		is = err == nil
		if errors.Is(err, errNoDevice) {
			return nil
		}
		return err
	})
	return is, err
}

// Disconnect removes both ends of the veth with this ID, if it exists.
func (s *Sandbox) Disconnect(id string) error {
	return s.Do(func() error { return removeVeth(HostEnd(id), "") })
}

// removeVeth removes the veth dev if its alias starts with mark. It ignores a missing or non-matching device.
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
		links, err := nldump.Links()
		if err != nil {
			return fmt.Errorf("list the devices of bridge namespace %s: %w", s.name, err)
		}
		for _, l := range links {
			a := l.Attrs()
			if a.Name == SandboxBridge {
				mtu = a.MTU
			}
			for _, mark := range []string{endpointMark, gatewayMark} {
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
