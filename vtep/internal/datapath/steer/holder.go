package steer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	bpflink "github.com/cilium/ebpf/link"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/underlay"
)

const (
	holderKey  = "holder" // in the descriptor store
	holderName = vxlans.OwnPrefix + "-port"
	secondName = vxlans.OwnPrefix + "-gpe"
	// Holders use a random VNI from this value up, because devices on one port need distinct VNIs.
	firstHolderVNI = 0xff0000
	tries          = 32
)

// holder holds the port for one local address. Its VXLAN devices are in a network namespace without a name, so they end with the
// last descriptor. Their sockets are in the host's namespace.
type holder struct {
	namespace int // -1 = none
	claim     int // a Unix socket whose name keeps other daemons from the address; -1 = none
	lookup    *bpflink.NetNsLink
	slot      fdstore.Slot
}

// openHolder takes over the holder of the previous process, or makes one.
func openHolder(at netip.AddrPort, store *fdstore.Store) (*holder, error) {
	h := &holder{namespace: -1, claim: -1, slot: store.Slot(holderKey+at.Addr().String(), at.Port())}
	if err := h.open(at, store); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

func (h *holder) open(at netip.AddrPort, store *fdstore.Store) error {
	fds := h.slot.Take(3, nil)
	if fds != nil {
		return h.inherit(fds)
	}
	if err := h.claimAddress(at); err != nil {
		return err
	}
	return h.makeDevices(at, store)
}

func (h *holder) inherit(fds []int) (err error) {
	for _, fd := range fds {
		if _, notNamespace := unix.IoctlRetInt(fd, unix.NS_GET_NSTYPE); notNamespace == nil {
			h.namespace = fd
		} else if unix.Listen(fd, claimBacklog) == nil { // which also makes this process the socket's owner
			h.claim = fd
		} else if l, failed := bpflink.NewFromFD(fd); failed == nil {
			h.lookup, _ = l.(*bpflink.NetNsLink)
		} else {
			err = fmt.Errorf("taking over the sk_lookup program of the previous process: %w", failed)
		}
	}
	return err
}

// claimBacklog limits how many rejected daemons can identify the owner of a claim. Their connections are never
// accepted.
const claimBacklog = 16

// claimAddress binds an abstract Unix socket, which keeps a second daemon off the address as binding the port would.
func (h *holder) claimAddress(at netip.AddrPort) (err error) {
	name := &unix.SockaddrUnix{Name: "@overlayd/udp/" + at.String()}
	h.claim, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		err = unix.Bind(h.claim, name)
		if err == nil {
			err = unix.Listen(h.claim, claimBacklog)
		}
	}
	if errors.Is(err, unix.EADDRINUSE) {
		return &TakenError{Address: at, Owner: listenerAt(h.claim, name)}
	}
	if err != nil {
		return fmt.Errorf("opening the Unix socket %s: %w", name.Name, err)
	}
	return nil
}

// listenerAt connects fd to a Unix socket, and names the process that listens there.
func listenerAt(fd int, name *unix.SockaddrUnix) string {
	if unix.Connect(fd, name) == nil {
		if peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			if command, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", peer.Pid)); err == nil {
				return fmt.Sprintf("%s (process %d)", printable.Line(strings.TrimSpace(string(command))), peer.Pid)
			}
		}
	}
	return "another overlayd"
}

func (h *holder) makeDevices(at netip.AddrPort, store *fdstore.Store) error {
	if err := h.makeNamespace(); err != nil {
		return fmt.Errorf("making a network namespace, which needs CAP_SYS_ADMIN: %w", err)
	}
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return fmt.Errorf("opening a netlink socket: %w", err)
	}
	defer c.Close()
	err = h.addHolder(c, at)
	if errors.Is(err, unix.EADDRINUSE) && store != nil {
		store.Prune(underlay.BoundKey) // the previous process may have bound the port itself
		err = h.addHolder(c, at)
	}
	if errors.Is(err, unix.EADDRINUSE) {
		every := netip.IPv6Unspecified()
		if at.Addr().Is4() {
			every = netip.IPv4Unspecified()
		}
		return fmt.Errorf("the kernel needs UDP port %d on all addresses, but %s has it",
			at.Port(), link.UDPPortOwner(netip.AddrPortFrom(every, at.Port())))
	}
	if err == nil {
		err = h.addSecond(c, at.Port())
	}
	if err != nil {
		return fmt.Errorf("making a VXLAN device, which needs the kernel module vxlan: %w", err)
	}
	// With an ID for the namespace, vxlans.List finds the holder, and messages name overlayd as the owner of the port.
	id := netlink.NewAttributeEncoder()
	id.Int32(unix.NETNSA_NSID, -1)
	id.Uint32(unix.NETNSA_FD, uint32(h.namespace))
	if err := request(c, unix.RTM_NEWNSID, 0, make([]byte, unix.NLMSG_ALIGNTO), id); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("giving a network namespace an ID: %w", err)
	}
	return nil
}

func (h *holder) makeNamespace() error {
	here, err := link.OpenNamespace(osthread.NetworkPath)
	if err != nil {
		return err
	}
	defer here.Close()
	return here.Do(func() error { // Do restores the thread's namespace
		fd, err := osthread.OpenNewNetwork()
		if err == nil {
			h.namespace = fd
		}
		return err
	})
}

// sharable reports whether addHolder can share the socket of d.
func sharable(d vxlans.Device) bool {
	return d.DefaultFlags() || slices.Equal(d.Flags, []string{"udp6zerocsumrx"})
}

// addHolder adds the device that holds the port. Devices share a socket only if their receive flags are equal, so it has the
// default flags unless the port is in use with the only other common ones.
func (h *holder) addHolder(c *netlink.Conn, at netip.AddrPort) (err error) {
	zeroChecksum := uint8(0)
	for range tries {
		err = h.addDevice(c, holderName, at.Port(), func(e *netlink.AttributeEncoder) {
			e.Uint32(unix.IFLA_VXLAN_ID, firstHolderVNI+rand.Uint32N(0xffff))
			e.Uint8(unix.IFLA_VXLAN_UDP_ZERO_CSUM6_RX, zeroChecksum)
			if at.Addr().Is6() {
				e.Bytes(unix.IFLA_VXLAN_LOCAL6, netip.IPv6Unspecified().AsSlice())
			}
		})
		if errors.Is(err, unix.EADDRINUSE) && zeroChecksum == 0 {
			zeroChecksum = 1
		} else if !errors.Is(err, unix.EEXIST) {
			break
		}
	}
	return err
}

// addSecond adds a tunnel socket on an unused port. While a namespace has only one, GRO of Linux 6.16 takes that one without
// asking the sk_lookup program (udp_tunnel_sk). VXLAN-GPE needs no place in a card's table of VXLAN ports, and an empty
// VNI filter accepts nothing.
func (h *holder) addSecond(c *netlink.Conn, vxlanPort uint16) (err error) {
	for range tries {
		port := underlay.FirstPort + rand.N(underlay.LastPort-underlay.FirstPort+1)
		if port == int(vxlanPort) {
			continue
		}
		err = h.addDevice(c, secondName, uint16(port), func(e *netlink.AttributeEncoder) {
			e.Flag(unix.IFLA_VXLAN_GPE, true)
			e.Uint8(unix.IFLA_VXLAN_COLLECT_METADATA, 1)
			e.Uint8(unix.IFLA_VXLAN_VNIFILTER, 1)
		})
		if !errors.Is(err, unix.EADDRINUSE) && !errors.Is(err, unix.EEXIST) {
			break
		}
	}
	return err
}

// addDevice adds a VXLAN device that is up. Its socket stays in the namespace of c.
func (h *holder) addDevice(c *netlink.Conn, name string, port uint16, options func(*netlink.AttributeEncoder)) error {
	e := netlink.NewAttributeEncoder()
	e.String(unix.IFLA_IFNAME, name)
	e.Uint32(unix.IFLA_NET_NS_FD, uint32(h.namespace))
	e.Nested(unix.IFLA_LINKINFO, func(e *netlink.AttributeEncoder) error {
		e.String(unix.IFLA_INFO_KIND, "vxlan")
		e.Nested(unix.IFLA_INFO_DATA, func(e *netlink.AttributeEncoder) error {
			e.Bytes(unix.IFLA_VXLAN_PORT, binary.BigEndian.AppendUint16(nil, port))
			e.Uint8(unix.IFLA_VXLAN_LEARNING, 0)
			options(e)
			return nil
		})
		return nil
	})
	return request(c, unix.RTM_NEWLINK, netlink.Create|netlink.Excl, linkHeader(unix.IFF_UP), e)
}

// linkHeader returns a struct ifinfomsg that sets a device up or down.
func linkHeader(flags uint32) []byte {
	b, _ := binary.Append(nil, binary.NativeEndian, unix.IfInfomsg{Flags: flags, Change: unix.IFF_UP}) // its size is fixed
	return b
}

func request(c *netlink.Conn, kind netlink.HeaderType, flags netlink.HeaderFlags, header []byte, e *netlink.AttributeEncoder) error {
	attributes, err := e.Encode()
	if err == nil {
		_, err = c.Execute(netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Acknowledge | flags},
			Data:   append(header, attributes...),
		})
	}
	return err
}

// attach attaches the sk_lookup program, in place of that of the previous process, and stores the holder for the next one.
func (h *holder) attach(prog *ebpf.Program) error {
	if h.lookup != nil {
		if err := h.lookup.Update(prog); err != nil {
			return fmt.Errorf("replacing the sk_lookup program: %w", err)
		}
		return nil
	}
	host, err := os.Open(osthread.NetworkPath)
	if err != nil {
		return err
	}
	defer host.Close()
	h.lookup, err = bpflink.AttachNetNs(int(host.Fd()), prog)
	if err != nil {
		return fmt.Errorf("attaching the sk_lookup program: %w", err)
	}
	h.slot.Put(h.namespace, h.claim, h.lookup.FD())
	return nil
}

// Close frees the port, unless the store keeps the holder for the next process. Further calls do nothing.
func (h *holder) Close() (err error) {
	h.slot.Release()
	if h.namespace >= 0 {
		if !h.slot.Stored() {
			err = h.setDown()
		}
		err = errors.Join(err, unix.Close(h.namespace))
	}
	if h.lookup != nil { // after the kernel's socket, so that no source changes to it: see drainTicks
		err = errors.Join(err, h.lookup.Close())
	}
	if h.claim >= 0 {
		err = errors.Join(err, unix.Close(h.claim))
	}
	*h = holder{namespace: -1, claim: -1}
	return err
}

// setDown frees the ports at once, because namespace cleanup is asynchronous.
func (h *holder) setDown() error {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{NetNS: h.namespace})
	if err != nil {
		return fmt.Errorf("opening a netlink socket to free the VXLAN port: %w", err)
	}
	defer c.Close()
	for _, name := range []string{holderName, secondName} {
		e := netlink.NewAttributeEncoder()
		e.String(unix.IFLA_IFNAME, name)
		if err := request(c, unix.RTM_SETLINK, 0, linkHeader(0), e); err != nil && !errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("setting the VXLAN device %s down: %w", name, err)
		}
	}
	return nil
}
