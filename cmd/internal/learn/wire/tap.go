package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
)

const (
	// uplink is the device of a host that leads to the router.
	uplink = "eth0"
	// snapLen is how many bytes of a frame are kept.
	snapLen = 2048
	// queueBytes sizes a socket's queue, which holds about 300 small packets then. The kernel drops what comes on top before
	// the next round, so this bounds the recorder's CPU time.
	queueBytes = 128 << 10
	// maxReads ends the reading of a socket that fills as fast as it is read.
	maxReads = 400
)

// lane is a traffic class with its own queues, so that a bulk transfer cannot crowd out a ping.
type lane int

const (
	sparse lane = iota // ARP, ICMP, and datagrams too short for an IP packet
	bulk               // all else
	lanes
)

// filter returns a classic socket filter, which needs no privileges. It passes the VXLAN datagrams of a lane. It passes all
// fragments of UDP that show no port to the bulk lane, and no path probes.
func filter(l lane) []bpf.Instruction {
	const (
		ip, udp  = 14, 14 // offsets in the frame; that of UDP counts from X, the length of the IP header
		payload  = udp + 8
		inner    = payload + 8 + 14
		ipv6     = 8 // jump targets
		ports    = 13
		toSparse = 28
		toBulk   = 29
		reject   = 30
	)
	var p []bpf.Instruction
	add := func(i bpf.Instruction) { p = append(p, i) }
	const next = 0
	jump := func(test bpf.JumpTest, value uint32, then, otherwise int) {
		skip := func(to int) uint8 { return uint8(max(to-len(p)-1, 0)) }
		add(bpf.JumpIf{Cond: test, Val: value, SkipTrue: skip(then), SkipFalse: skip(otherwise)})
	}
	add(bpf.LoadAbsolute{Off: 12, Size: 2})
	jump(bpf.JumpEqual, unix.ETH_P_IP, next, ipv6)
	add(bpf.LoadAbsolute{Off: ip + 9, Size: 1})
	jump(bpf.JumpEqual, unix.IPPROTO_UDP, next, reject)
	add(bpf.LoadAbsolute{Off: ip + 6, Size: 2})
	jump(bpf.JumpBitsSet, 0x1fff, toBulk, next)
	add(bpf.LoadMemShift{Off: ip})
	add(bpf.Jump{Skip: uint32(ports - len(p) - 1)})
	// ipv6:
	jump(bpf.JumpEqual, unix.ETH_P_IPV6, next, reject)
	add(bpf.LoadConstant{Dst: bpf.RegX, Val: 40})
	add(bpf.LoadAbsolute{Off: ip + 6, Size: 1})
	jump(bpf.JumpEqual, unix.IPPROTO_FRAGMENT, toBulk, next)
	jump(bpf.JumpEqual, unix.IPPROTO_UDP, next, reject)
	// ports:
	add(bpf.LoadIndirect{Off: udp + 2, Size: 2})
	jump(bpf.JumpEqual, ianaPort, len(p)+2, next)
	jump(bpf.JumpEqual, linuxPort, next, reject)
	add(bpf.LoadIndirect{Off: udp + 4, Size: 2})
	jump(bpf.JumpLessThan, inner+20-udp, toSparse, next)
	add(bpf.LoadIndirect{Off: payload, Size: 4})
	jump(bpf.JumpEqual, 0x006f766c, reject, next) // see package probe
	add(bpf.LoadIndirect{Off: inner - 2, Size: 2})
	jump(bpf.JumpEqual, unix.ETH_P_ARP, toSparse, next)
	jump(bpf.JumpEqual, unix.ETH_P_IP, next, len(p)+3)
	add(bpf.LoadIndirect{Off: inner + 9, Size: 1})
	jump(bpf.JumpEqual, unix.IPPROTO_ICMP, toSparse, toBulk)
	jump(bpf.JumpEqual, unix.ETH_P_IPV6, next, toBulk)
	add(bpf.LoadIndirect{Off: inner + 6, Size: 1})
	jump(bpf.JumpEqual, unix.IPPROTO_ICMPV6, toSparse, toBulk)
	// toSparse, toBulk, reject:
	for each := range lanes + 1 {
		if each == l {
			add(bpf.RetConstant{Val: snapLen})
		} else {
			add(bpf.RetConstant{})
		}
	}
	return p
}

// tap is a packet socket for one lane of all underlay links of one namespace. Package capture does not serve here: it has
// no filter and no timestamps, and it reads every packet.
type tap struct {
	fd      int
	lane    lane
	place   string
	devices map[int]string // by index
}

func openTap(ns *testbed.Namespace, devices []string, l lane) (*tap, error) {
	t := &tap{fd: -1, lane: l, place: ns.Name(), devices: map[int]string{}}
	if err := ns.Do(func() error { return t.open(devices) }); err != nil {
		t.close()
		return nil, fmt.Errorf("record the links of %s: %w", ns.Name(), err)
	}
	return t, nil
}

func (t *tap) open(devices []string) error {
	all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL))
	at := &unix.SockaddrLinklayer{Protocol: all}
	for _, name := range devices {
		device, err := net.InterfaceByName(name)
		if err != nil {
			return fmt.Errorf("find %s: %w", name, err)
		}
		t.devices[device.Index] = name
		if len(devices) == 1 {
			at.Ifindex = device.Index
		}
	}
	raw, err := bpf.Assemble(filter(t.lane))
	if err != nil {
		return err
	}
	program := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		program[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	// Without a protocol, the socket receives nothing until it is bound.
	t.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a packet socket: %w", err)
	}
	return errors.Join(
		unix.SetsockoptSockFprog(t.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}),
		unix.SetsockoptInt(t.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, queueBytes),
		unix.SetsockoptInt(t.fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1),
		unix.Bind(t.fd, at))
}

func (t *tap) close() {
	if t.fd >= 0 {
		_ = unix.Close(t.fd) // nothing was written through it
	}
}

// drain appends the queued frames to seen, and reports whether the kernel has dropped any since the last call.
func (t *tap) drain(seen []Sighting) (_ []Sighting, overflowed bool, _ error) {
	var frame [snapLen]byte
	var control [64]byte
	for range maxReads {
		n, controlLen, _, from, err := unix.Recvmsg(t.fd, frame[:], control[:], 0)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if errors.Is(err, unix.EINTR) || errors.Is(err, unix.ENETDOWN) { // a student may set a link down
			continue
		}
		if err != nil {
			return seen, false, fmt.Errorf("record the links of %s: %w", t.place, err)
		}
		link, ok := from.(*unix.SockaddrLinklayer)
		if !ok || t.devices[link.Ifindex] == "" {
			continue
		}
		seen = append(seen, Sighting{Place: t.place, Device: t.devices[link.Ifindex], Out: link.Pkttype == unix.PACKET_OUTGOING,
			Time: timestamp(control[:controlLen]), Frame: slices.Clone(frame[:n]), lane: t.lane})
	}
	stats, err := unix.GetsockoptTpacketStats(t.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	if err != nil {
		return seen, false, fmt.Errorf("record the links of %s: %w", t.place, err)
	}
	return seen, stats.Drops > 0, nil
}

// timestamp reads the only control message that a tap asks for.
func timestamp(control []byte) time.Time {
	_, data, _, err := unix.ParseOneSocketControlMessage(control)
	if err != nil || len(data) < int(unsafe.Sizeof(unix.Timespec{})) {
		return time.Now()
	}
	var ts unix.Timespec
	_, _ = binary.Decode(data, binary.NativeEndian, &ts) // the length was checked
	return time.Unix(ts.Unix())
}
