package ownvtep

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/text/printable"
)

const (
	tapName = "tap0"
	uplink  = "eth0" // the underlay interface of every host
)

// peer is a VTEP that the program talks to.
type peer struct {
	*testbed.Host
	underlay, overlay netip.Addr
}

func (p *peer) String() string { return fmt.Sprintf("%s (%v)", p.Name(), p.underlay) }

// site is the student's host with its two peers.
type site struct {
	host             *testbed.Host
	kernel, overlayd *peer
	device           string // of the peers
	vni              addr.VNI
	address          netip.Prefix // of the TAP
	mtu              int          // of the TAP

	namespace netns.NsHandle
	links     *netlink.Handle
	tap       *os.File // nil before openTAP
}

// Fits reports why a scenario has no place for a student's VTEP.
func Fits(sc testbed.Scenario) error {
	if len(sc.Networks) > 0 {
		n := sc.Networks[0]
		kinds := slices.Sorted(maps.Values(n.Members))
		if n.Underlay == testbed.IPv4 && n.Subnets[0].Addr().Is4() && n.Members[sc.Hosts[0].Name] == testbed.Kernel &&
			slices.Equal(kinds, []testbed.Kind{testbed.Kernel, testbed.Kernel, testbed.Overlayd}) {
			return nil
		}
	}
	return errors.New("these hosts have no place for a student's VTEP: as in the lesson own-vtep, the first network needs IPv4 " +
		"and three members: the first host and another one as kernel, and one as overlayd")
}

// openSite finds the three hosts among the members of the lab's first network.
func openSite(lab *testbed.Lab) (*site, error) {
	if err := Fits(lab.Scenario()); err != nil {
		return nil, err
	}
	n := lab.Scenario().Networks[0]
	s := &site{host: lab.Hosts()[0], vni: addr.VNI(n.VNI)}
	for _, h := range lab.Hosts()[1:] {
		p := &peer{Host: h, underlay: h.Spec().Address(testbed.IPv4), overlay: h.Overlay(n.Name)}
		switch h.Kind(n.Name) {
		case testbed.Kernel:
			s.kernel = p
		case testbed.Overlayd:
			s.overlayd = p
		}
	}
	s.device, s.address = s.host.Device(n.Name), netip.PrefixFrom(s.host.Overlay(n.Name), n.Subnets[0].Bits())
	var err error
	s.mtu, err = s.kernel.MTU(s.device)
	if err != nil {
		return nil, damaged(err)
	}
	s.namespace, err = netns.GetFromName(s.host.NetNS())
	if err != nil {
		return nil, damaged(err)
	}
	s.links, err = netlink.NewHandleAt(s.namespace, unix.NETLINK_ROUTE)
	if err != nil {
		s.namespace.Close()
		return nil, damaged(err)
	}
	return s, nil
}

// damaged explains an error that is not the program's.
func damaged(err error) error {
	return fmt.Errorf("the lab is not as the lesson built it: %w; `reset` builds it again and keeps your files", err)
}

// close also removes the TAP.
func (s *site) close() {
	if s.tap != nil {
		s.tap.Close()
	}
	s.links.Close()
	s.namespace.Close()
}

func (s *site) peers() []*peer { return []*peer{s.kernel, s.overlayd} }

// environment returns the program's variables.
func (s *site) environment() []string {
	return []string{
		"TAP=" + tapName,
		fmt.Sprintf("VNI=%d", uint32(s.vni)),
		fmt.Sprintf("PEERS=%v %v", s.kernel.underlay, s.overlayd.underlay),
	}
}

// vacant reports whatever else on the host would do the program's work, or take its port.
func (s *site) vacant() error {
	links, err := nldump.BestEffort(s.links.LinkList)
	if err != nil {
		return damaged(err)
	}
	for _, l := range links {
		switch name := l.Attrs().Name; {
		case l.Type() == "vxlan":
			return &failure{expected: "your program to be the only VTEP on " + s.host.Name(),
				saw: fmt.Sprintf("the kernel's VXLAN device %s; remove it with `ip link del %[1]s` there", printable.Shell(name))}
		case name == tapName:
			return s.busy("that " + tapName + " exists")
		}
	}
	sockets, err := s.sockets()
	for _, k := range sockets {
		if k.local.Port() == header.VXLANPort {
			return s.busy("that UDP port 4789 is taken")
		}
	}
	return err
}

func (s *site) busy(what string) error {
	return &failure{expected: "no other VTEP to run on " + s.host.Name(),
		saw: what + "; stop your `vtep` command (`jobs` lists it), or let the other `check` finish"}
}

// openTAP makes the TAP: blocking, and without the packet information header. It lasts until its last descriptor is closed.
func (s *site) openTAP() error {
	err := s.host.Do(func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open /dev/net/tun: %w", err)
		}
		request, _ := unix.NewIfreq(tapName) // fails only for a long name
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_TUN_EXCL)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			unix.Close(fd)
			return err
		}
		s.tap = os.NewFile(uintptr(fd), tapName)
		// Without IPv6 the host sends nothing unasked. The setting is missing where the kernel has no IPv6.
		_ = sysctl.Write("net/ipv6/conf/"+tapName+"/disable_ipv6", "1")
		return nil
	})
	if errors.Is(err, unix.EBUSY) {
		return s.busy("that " + tapName + " exists")
	}
	var link netlink.Link
	if err == nil {
		link, err = s.links.LinkByName(tapName)
	}
	if err == nil {
		// The MAC is the same in every run, so the peers' ARP caches stay valid.
		ip := s.address.Addr().AsSlice()
		err = errors.Join(
			s.links.LinkSetHardwareAddr(link, append(net.HardwareAddr{2, 0}, ip...)),
			s.links.LinkSetMTU(link, s.mtu),
			s.links.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(s.address.Bits(), 32)}}),
			s.links.LinkSetUp(link))
	}
	if err != nil {
		return fmt.Errorf("make %s on %s: %w", tapName, s.host.Name(), err)
	}
	return nil
}

// tapUnread reports whether a frame waits in the TAP.
func (s *site) tapUnread() bool {
	poll := []unix.PollFd{{Fd: int32(s.tap.Fd()), Events: unix.POLLIN}}
	n, err := unix.Poll(poll, 0)
	return err == nil && n > 0 && poll[0].Revents&unix.POLLIN != 0
}

// packets counts what the host has sent to the underlay, plus what was written to the TAP.
func (s *site) packets() (n uint64) {
	if l, err := s.links.LinkByName(uplink); err == nil && l.Attrs().Statistics != nil {
		n += l.Attrs().Statistics.TxPackets
	}
	if l, err := s.links.LinkByName(tapName); err == nil && l.Attrs().Statistics != nil {
		n += l.Attrs().Statistics.RxPackets
	}
	return n
}

// socket is a bound UDP socket on the student's host.
type socket struct {
	local  netip.AddrPort
	unread bool
}

// sockets reads /proc/net/udp and udp6, which unlike sock_diag need no kernel module.
func (s *site) sockets() (all []socket, err error) {
	err = s.host.Do(func() error {
		for _, table := range []string{"udp", "udp6"} {
			text, err := os.ReadFile("/proc/thread-self/net/" + table)
			if err != nil && table == "udp" {
				return fmt.Errorf("list the UDP sockets of %s: %w", s.host.Name(), err)
			}
			for line := range strings.Lines(string(text)) {
				if k, ok := parseSocket(line); ok {
					all = append(all, k)
				}
			}
		}
		return nil
	})
	return all, err
}

// parseSocket reads a line such as "7: 0100007F:12B5 00000000:0000 07 00000000:00000340 ...". An address is a row of
// 32-bit words in the machine's byte order.
func parseSocket(line string) (socket, bool) {
	fields := strings.Fields(line)
	if len(fields) < 5 {
		return socket{}, false
	}
	words, digits, _ := strings.Cut(fields[1], ":")
	port, err := strconv.ParseUint(digits, 16, 16)
	var raw []byte
	for ; err == nil && len(words) >= 8; words = words[8:] {
		var word uint64
		word, err = strconv.ParseUint(words[:8], 16, 32)
		raw = binary.NativeEndian.AppendUint32(raw, uint32(word))
	}
	ip, ok := netip.AddrFromSlice(raw)
	return socket{netip.AddrPortFrom(ip.Unmap(), uint16(port)), !strings.HasSuffix(fields[4], ":00000000")}, ok && err == nil
}

// injector sends frames out of a device, as a station behind it would.
type injector int

func openInjector(h *testbed.Host, device string) (injector, error) {
	fd := -1
	err := h.Do(func() error {
		link, err := net.InterfaceByName(device)
		if err != nil {
			return err
		}
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: link.Index})
		if err != nil {
			unix.Close(fd)
		}
		return err
	})
	if err != nil {
		return -1, damaged(fmt.Errorf("open %s on %s: %w", device, h.Name(), err))
	}
	return injector(fd), nil
}

func (i injector) send(frame []byte) error {
	if _, err := unix.Write(int(i), frame); err != nil {
		return damaged(fmt.Errorf("send a frame: %w", err))
	}
	return nil
}

func (i injector) close() { unix.Close(int(i)) }

// sendRaw sends any UDP payload from a peer's address to the program's port.
func (s *site) sendRaw(from *peer, payload []byte) error {
	err := from.Do(func() error {
		remote := netip.AddrPortFrom(s.host.Spec().Address(testbed.IPv4), header.VXLANPort)
		conn, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(remote))
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write(payload)
		return err
	})
	if err != nil {
		return damaged(err)
	}
	return nil
}
