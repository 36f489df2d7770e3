package hostfacts

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// answerTime is the timeout for a reply to an ARP probe.
const answerTime = 500 * time.Millisecond

// Duplicate is another machine that answers for an address of this host.
type Duplicate struct {
	Address netip.Addr
	MAC     string
	Device  string // of this host
}

// FindDuplicate sends an ARP probe for an address of this host (RFC 5227, 2.1.1). A probe changes no neighbour tables. The result
// is nil if no other machine answers, or if the device has no ARP. For IPv6 the kernel detects duplicate addresses itself.
func FindDuplicate(ctx context.Context, a netip.Addr) (*Duplicate, error) {
	if !a.Is4() {
		return nil, nil
	}
	devices, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	addresses, _ := nldump.Addresses(nil, netlink.FAMILY_V4) // an error counts as no address
	at := slices.IndexFunc(addresses, func(o netlink.Addr) bool { return o.IP.Equal(a.AsSlice()) })
	i := slices.IndexFunc(devices, func(d net.Interface) bool { return at >= 0 && d.Index == addresses[at].LinkIndex })
	if i < 0 || len(devices[i].HardwareAddr) != 6 || devices[i].Flags&net.FlagBroadcast == 0 {
		return nil, nil
	}
	mac, err := probeARP(ctx, devices[i], a, func(mac net.HardwareAddr) bool {
		// Ignore this host's other interfaces on the same link, and routers: some clouds use proxy ARP for all
		// addresses.
		isOwn := slices.ContainsFunc(devices, func(d net.Interface) bool { return bytes.Equal(d.HardwareAddr, mac) })
		return isOwn || isRouter(devices[i], mac)
	})
	if mac == nil || err != nil {
		return nil, err
	}
	return &Duplicate{a, mac.String(), devices[i].Name}, nil
}

// An ARP packet for Ethernet and IPv4 (RFC 826).
const (
	arpLen      = 28
	arpSender   = 8  // offset of the sender's MAC address
	arpSenderIP = 14 // offset of the sender's IP address
)

// probeARP probes for an address, and returns the first MAC address that claims it. It ignores those that pass selects.
func probeARP(ctx context.Context, d net.Interface, a netip.Addr, pass func(net.HardwareAddr) bool) (net.HardwareAddr, error) {
	arp := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ARP))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("device %s: open a socket for ARP: %w", d.Name, err)
	}
	f := os.NewFile(uintptr(fd), "ARP of "+d.Name)
	defer f.Close()
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: arp, Ifindex: d.Index}); err != nil {
		return nil, fmt.Errorf("device %s: listen to ARP: %w", d.Name, err)
	}
	q := []byte{0, unix.ARPHRD_ETHER, unix.ETH_P_IP >> 8, unix.ETH_P_IP & 0xff, 6, 4, 0, 1} // a request
	q = append(q, d.HardwareAddr...)
	q = append(q, make([]byte, 4+6)...) // zero sender IP and target MAC
	q = append(q, a.AsSlice()...)
	to := unix.SockaddrLinklayer{Protocol: arp, Ifindex: d.Index, Halen: 6, Addr: [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}}
	if err := unix.Sendto(fd, q, 0, &to); err != nil {
		return nil, fmt.Errorf("device %s: send an ARP request: %w", d.Name, err)
	}
	if err := f.SetReadDeadline(time.Now().Add(answerTime)); err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Now()) })() // it can fail only if f is closed
	for buf := make([]byte, 64); ; {
		n, err := f.Read(buf)
		if os.IsTimeout(err) {
			return nil, nil
		} else if err != nil {
			return nil, fmt.Errorf("device %s: read ARP: %w", d.Name, err)
		}
		if n < arpLen || !bytes.Equal(buf[arpSenderIP:][:4], a.AsSlice()) {
			continue
		}
		if mac := net.HardwareAddr(bytes.Clone(buf[arpSender:arpSenderIP])); !pass(mac) {
			return mac, nil
		}
	}
}

// isRouter reports whether a MAC address belongs to a gateway on a device.
func isRouter(d net.Interface, mac net.HardwareAddr) bool {
	// An error counts as no router.
	routes, _ := nldump.FilteredRoutes(netlink.FAMILY_V4, &netlink.Route{LinkIndex: d.Index}, netlink.RT_FILTER_OIF)
	known, _ := nldump.Neighbors(d.Index, netlink.FAMILY_V4)
	return slices.ContainsFunc(known, func(n netlink.Neigh) bool {
		return bytes.Equal(n.HardwareAddr, mac) && slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(n.IP) })
	})
}

func (s *State) duplicate() []Finding {
	if len(s.Duplicates) == 0 {
		return nil
	}
	d := s.Duplicates[0]
	return []Finding{{
		Check: AddressShared, Lost: true,
		Problem: fmt.Sprintf("another machine, with the MAC address %s on the network of %s, has the address %v of this host",
			d.MAC, d.Device, d.Address),
		Effect: "traffic for this host alternates between the two machines",
		Remedy: "give one of them another address",
	}}
}
