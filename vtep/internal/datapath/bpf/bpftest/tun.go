package bpftest

import (
	"cmp"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Tun is a tun device. A test run cannot make a packet without an Ethernet header, so its programs get real ones.
type Tun struct {
	Index int

	t  testing.TB
	fd int
}

// NewTun makes a device with a program at its ingress. It lasts until the test ends.
func NewTun(t testing.TB, prog *ebpf.Program) *Tun {
	t.Helper()
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	linktest.Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	req, _ := unix.NewIfreq("") // the kernel chooses a name
	req.SetUint16(unix.IFF_TUN | unix.IFF_VNET_HDR)
	linktest.Must(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, req))
	l := linktest.Device(t, req.Name())
	linktest.Must(t, netlink.LinkSetUp(l), bpf.Hook{Device: l.Attrs().Index}.Attach(prog, bpf.Options{Classic: true}))
	return &Tun{l.Attrs().Index, t, fd}
}

// Receive makes the device receive a packet without its Ethernet header. The program has run when Receive returns. With a GSOSize
// the packet is a UDP GSO batch over IPv4, which needs Linux 6.2.
func (d *Tun) Receive(p Packet) {
	d.t.Helper()
	info, vnet := make([]byte, 4), make([]byte, 10) // a struct tun_pi and a struct virtio_net_hdr
	binary.BigEndian.PutUint16(info[2:], cmp.Or(p.Protocol, header.Ethernet(p.Data).EtherType()))
	if p.GSOSize > 0 {
		vnet[0], vnet[1] = unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, unix.VIRTIO_NET_HDR_GSO_UDP_L4
		binary.NativeEndian.PutUint16(vnet[4:], uint16(p.GSOSize))
		binary.NativeEndian.PutUint16(vnet[6:], header.IPv4MinLen)
		binary.NativeEndian.PutUint16(vnet[8:], header.UDPChecksumOffset)
	}
	if _, err := unix.Write(d.fd, slices.Concat(info, vnet, p.Data[header.EthernetLen:])); p.GSOSize > 0 && err == unix.EINVAL {
		linktest.Skip(d.t, "needs UDP segmentation offload on tun devices (Linux 6.2)")
	} else if err != nil {
		d.t.Fatalf("writing %d bytes: %v", len(p.Data), err)
	}
}
