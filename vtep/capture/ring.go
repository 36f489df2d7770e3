//go:build linux

package capture

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	// blockSize is the unit that the kernel passes to the reader. It holds the largest packet.
	blockSize = 128 << 10
	// MinSize is the minimum ring size in bytes: one block is read while the other is filled.
	MinSize = 2 * blockSize
	// retire is the timeout in milliseconds after which a partly filled block is delivered.
	retire = 50

	headerLen = (unsafe.Sizeof(unix.Tpacket3Hdr{}) + 15) &^ 15 // the address follows it
	tagLen    = 4                                              // length of a VLAN tag
	tagAt     = 12                                             // its offset in a frame
)

// Packet is a captured packet. A superframe is one packet, and offloaded checksums may be incomplete.
type Packet struct {
	Time   time.Time
	Sent   bool   // transmitted by the interface, not received
	Length int    // original length, including the Ethernet header
	Data   []byte // its first bytes
}

// Ring holds the packets that pass one interface.
type Ring struct {
	fd      int
	memory  []byte
	next    int // block
	packets []Packet
	missed  uint64
}

// Open starts a capture on the interface with this index, in the calling thread's network namespace. code is a program
// from package filter. The ring size in bytes is rounded down to whole blocks.
func Open(index int, code []bpf.RawInstruction, size int) (*Ring, error) {
	// With protocol 0 the socket receives nothing until it is configured and bound.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	r := &Ring{fd: fd}
	if err := r.open(index, code, max(size, MinSize)/blockSize); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

func (r *Ring) open(index int, code []bpf.RawInstruction, blocks int) error {
	if err := r.setFilter(code); err != nil {
		return err
	}
	const frame = 1 << 11 // only has to divide a block
	err := unix.SetsockoptInt(r.fd, unix.SOL_PACKET, unix.PACKET_VERSION, unix.TPACKET_V3)
	if err == nil {
		err = unix.SetsockoptTpacketReq3(r.fd, unix.SOL_PACKET, unix.PACKET_RX_RING, &unix.TpacketReq3{
			Block_size: blockSize, Block_nr: uint32(blocks),
			Frame_size: frame, Frame_nr: uint32(blocks * blockSize / frame),
			Retire_blk_tov: retire,
		})
	}
	if err == nil {
		r.memory, err = unix.Mmap(r.fd, 0, blocks*blockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		return fmt.Errorf("make a ring of %d bytes for packets: %w", blocks*blockSize, err)
	}
	all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL)) // network order
	if err := unix.Bind(r.fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: index}); err != nil {
		return fmt.Errorf("bind a packet socket to interface %d: %w", index, err)
	}
	return nil
}

// setFilter attaches the capture filter.
func (r *Ring) setFilter(code []bpf.RawInstruction) error {
	if len(code) == 0 {
		return errors.New("set the filter of a packet socket: it is empty")
	}
	// A bpf.RawInstruction is laid out like a unix.SockFilter.
	p := &unix.SockFprog{Len: uint16(len(code)), Filter: (*unix.SockFilter)(unsafe.Pointer(&code[0]))}
	if err := unix.SetsockoptSockFprog(r.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, p); err != nil {
		return fmt.Errorf("set the filter of a packet socket, %d instructions: %w", len(code), err)
	}
	return nil
}

// FD is ready for reading when there are packets.
func (r *Ring) FD() int { return r.fd }

// Read passes the packets of the next block, if one is ready, to f and returns its error. The packets are in order, and
// valid until f returns.
func (r *Ring) Read(f func([]Packet) error) error {
	block := r.memory[r.next*blockSize:][:blockSize]
	status := (*uint32)(unsafe.Pointer(&block[unsafe.Offsetof(unix.TpacketBlockDesc{}.Hdr)]))
	if atomic.LoadUint32(status)&unix.TP_STATUS_USER == 0 {
		return nil
	}
	h := (*unix.TpacketHdrV1)(unsafe.Pointer(status))
	r.packets = r.packets[:0]
	at := uintptr(h.Offset_to_first_pkt)
	for range h.Num_pkts {
		p := (*unix.Tpacket3Hdr)(unsafe.Pointer(&block[at]))
		r.packets = append(r.packets, packetAt(block[at:], p))
		at += uintptr(p.Next_offset)
	}
	err := f(r.packets)
	atomic.StoreUint32(status, unix.TP_STATUS_KERNEL)
	r.next = (r.next + 1) % (len(r.memory) / blockSize)
	return err
}

func packetAt(b []byte, h *unix.Tpacket3Hdr) Packet {
	from := (*unix.RawSockaddrLinklayer)(unsafe.Pointer(&b[headerLen]))
	p := Packet{
		Time: time.Unix(int64(h.Sec), int64(h.Nsec)), Sent: from.Pkttype == unix.PACKET_OUTGOING,
		Length: int(h.Len), Data: b[h.Mac:][:h.Snaplen],
	}
	if h.Status&unix.TP_STATUS_VLAN_VALID != 0 && len(p.Data) >= tagAt {
		p.Data = tagged(p.Data, h.Hv1)
		p.Length += tagLen
	}
	return p
}

// tagged reinserts the VLAN tag that the kernel stripped from a frame.
func tagged(frame []byte, h unix.TpacketHdrVariant1) []byte {
	out := make([]byte, 0, len(frame)+tagLen)
	out = append(out, frame[:tagAt]...)
	out = binary.BigEndian.AppendUint16(out, cmp.Or(h.Vlan_tpid, unix.ETH_P_8021Q))
	out = binary.BigEndian.AppendUint16(out, uint16(h.Vlan_tci))
	return append(out, frame[tagAt:]...)
}

// Missed returns the number of packets skipped so far because the ring was full.
func (r *Ring) Missed() uint64 {
	var s unix.TpacketStatsV3
	size := uint32(unsafe.Sizeof(s))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(r.fd), unix.SOL_PACKET, unix.PACKET_STATISTICS,
		uintptr(unsafe.Pointer(&s)), uintptr(unsafe.Pointer(&size)), 0)
	if errno == 0 { // reading resets the kernel's counter
		r.missed += uint64(s.Drops)
	}
	return r.missed
}

// Close ends the capture.
func (r *Ring) Close() error {
	var err error
	if r.memory != nil {
		err = unix.Munmap(r.memory)
	}
	r.memory = nil
	return errors.Join(err, unix.Close(r.fd))
}
