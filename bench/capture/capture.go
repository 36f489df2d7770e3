package capture

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	// queueBytes is the socket's receive buffer size. The kernel charges memory, not wire bytes: a few hundred bytes
	// for a small packet, and 2,304 for a 1,500-byte packet.
	queueBytes = 64 << 20
	// wake is how often the reader checks for Stop.
	wake = 50 * time.Millisecond
	// maxPacket fits a maximum IP packet with Ethernet header and tags. Larger packets occur only if BIG TCP is
	// enabled, and cause an error.
	maxPacket = 1<<16 + 256
)

// Namespace runs a function on a thread that is in a network namespace. A socket that the function opens
// stays in that namespace.
type Namespace interface {
	Do(func() error) error
}

// Packet is one packet as it crossed the interface. It belongs to the capture and is valid until the handler
// returns; the handler may write to Data.
type Packet struct {
	Data    []byte           // from the Ethernet header on
	Offload header.VirtioNet // pending offloads: NEEDS_CSUM, GSO type and GSO size
	Sent    bool             // this host sent it; otherwise it was received
}

// Direction selects the packets to capture, from the namespace's point of view.
type Direction uint8

// The directions. Capturing Received at both ends of a link sees every packet once.
const (
	Both Direction = iota
	Received
)

// Capture is a running capture.
type Capture struct {
	fd      int
	handler func(*Packet)
	stop    atomic.Bool
	done    chan struct{}
	err     error // the reader's error; valid once done is closed

	mu    sync.Mutex // guards what follows: reading the kernel's counters resets them
	stats Stats
}

// Stats holds a capture's packet counts.
type Stats struct {
	Packets uint64 // crossed the interface
	Missed  uint64 // subset of Packets dropped because the handler was too slow
}

// Open starts capturing all protocols on a device. handler runs on the capture's goroutine. The device must exist. If
// it is deleted later, the capture goes silent without an error.
func Open(ns Namespace, device string, d Direction, handler func(*Packet)) (*Capture, error) {
	c := &Capture{fd: -1, handler: handler, done: make(chan struct{})}
	if err := ns.Do(func() error { return c.open(device, d) }); err != nil {
		if c.fd >= 0 {
			err = errors.Join(err, unix.Close(c.fd))
		}
		return nil, fmt.Errorf("capture on %s: %w", device, err)
	}
	go c.read()
	return c, nil
}

// open makes the socket; it runs in the namespace.
func (c *Capture) open(device string, d Direction) error {
	dev, err := net.InterfaceByName(device)
	if err != nil {
		return err
	}
	// Protocol 0 receives nothing until the socket is configured and bound.
	c.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a packet socket: %w", err)
	}
	tv := unix.NsecToTimeval(int64(wake))
	err = unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, queueBytes)
	if err != nil { // in a user namespace
		err = unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, queueBytes) // capped at net.core.rmem_max
	}
	err = errors.Join(err,
		unix.SetsockoptTimeval(c.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv),
		unix.SetsockoptInt(c.fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1))
	if d == Received {
		err = errors.Join(err, unix.SetsockoptInt(c.fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1))
	}
	if err != nil {
		return fmt.Errorf("set up a packet socket: %w", err)
	}
	all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL)) // network order
	if err := unix.Bind(c.fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: dev.Index}); err != nil {
		return fmt.Errorf("bind a packet socket: %w", err)
	}
	return nil
}

// read passes packets to the handler until Stop.
func (c *Capture) read() {
	defer close(c.done)
	buf := make([]byte, header.VirtioNetLen+maxPacket)
	var p Packet
	for {
		flags := 0
		if c.stop.Load() {
			flags = unix.MSG_DONTWAIT // drain the queue
		}
		n, from, err := unix.Recvfrom(c.fd, buf, flags|unix.MSG_TRUNC)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			if flags != 0 {
				return
			}
			continue
		case errors.Is(err, unix.ENETDOWN):
			continue // reported once when the device goes down or is deleted
		case err == nil && (n > len(buf) || n < header.VirtioNetLen):
			err = fmt.Errorf("a packet of %d bytes", n-header.VirtioNetLen)
		}
		if err != nil {
			c.err = fmt.Errorf("capture: read a packet: %w", err)
			return
		}
		p.Offload.Decode(buf[:header.VirtioNetLen])
		p.Data = buf[header.VirtioNetLen:n]
		ll, ok := from.(*unix.SockaddrLinklayer)
		p.Sent = ok && ll.Pkttype == unix.PACKET_OUTGOING
		c.handler(&p)
	}
}

// Stats returns the counts so far.
func (c *Capture) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count()
	return c.stats
}

// Backlogged reports whether packets wait for the handler. A stopped capture has none.
func (c *Capture) Backlogged() (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd < 0 {
		return false, nil
	}
	nextPacketLen, err := unix.IoctlGetInt(c.fd, unix.SIOCINQ)
	if err != nil {
		return false, fmt.Errorf("capture: read the state of the queue: %w", err)
	}
	return nextPacketLen > 0, nil
}

// count accumulates the kernel's counters, which reset on each read.
func (c *Capture) count() {
	if c.fd < 0 {
		return
	}
	var s unix.TpacketStats
	size := uint32(unsafe.Sizeof(s))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(c.fd), unix.SOL_PACKET, unix.PACKET_STATISTICS,
		uintptr(unsafe.Pointer(&s)), uintptr(unsafe.Pointer(&size)), 0)
	if errno == 0 {
		c.stats.Packets += uint64(s.Packets)
		c.stats.Missed += uint64(s.Drops)
	}
}

// Stop ends the capture after the handler has seen all queued packets. It returns the reader's error, if any. It is
// idempotent.
func (c *Capture) Stop() error {
	c.stop.Store(true)
	<-c.done
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd < 0 {
		return c.err
	}
	c.count()
	err := unix.Close(c.fd)
	c.fd = -1
	return errors.Join(c.err, err)
}
