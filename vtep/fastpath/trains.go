package fastpath

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	// A burst is reported to userspace at packet reportFirst, and then every reportEvery packets.
	reportFirst = 256
	reportEvery = 16384 // a power of two
	// ringBytes is the size of the ring buffer: a power of two and a multiple of the page size.
	ringBytes = 64 << 10
	// TrainsLast is the lifetime of a train request.
	TrainsLast = 10 * time.Second
)

// Flood is a UDP burst that a local station receives over the fast path.
type Flood struct {
	VTEP, Local netip.Addr     // outer source and destination
	Flow        uint32         // flow hash for Table.Invite on the sending VTEP
	From, To    netip.AddrPort // inner source and destination
	Network     addr.VNI
	Receiver    addr.MAC
}

// Watch calls f for each UDP burst, and repeatedly during a long one, until ctx ends.
func (t *Table) Watch(ctx context.Context, f func(*Flood)) error {
	stop := context.AfterFunc(ctx, func() { _ = t.burstReader.Flush() }) // fails only if the reader is closed
	defer stop()
	var r ringbuf.Record
	for {
		err := t.burstReader.ReadInto(&r)
		switch {
		case errors.Is(err, ringbuf.ErrFlushed):
			return nil
		case err != nil:
			return fmt.Errorf("reading a BPF ring buffer: %w", err)
		}
		if one, ok := t.decodeBurst(r.RawSample); ok {
			f(&one)
		}
	}
}

// decodeBurst decodes a ring buffer event.
func (t *Table) decodeBurst(b []byte) (f Flood, ok bool) {
	var event burstEvent
	if n, err := binary.Decode(b, binary.NativeEndian, &event); err != nil || n != len(b) {
		return f, false
	}
	key := &event.Pair
	hash, ok := t.inner(event.Head[:], &key.Ethernet, &key.From)
	if !ok {
		return f, false
	}
	ip := event.Head[header.EthernetLen:]
	to, ports := netip.AddrFrom16([16]byte(ip[24:40])), header.UDP(ip[header.IPv6Len:])
	if isIPv4(&key.Ethernet) {
		to, ports = netip.AddrFrom4([4]byte(ip[16:20])), header.UDP(ip[header.IPv4MinLen:])
	}
	vtep, local := key.Addresses()
	return Flood{
		VTEP: vtep, Local: local, Flow: uint32(hash),
		From: netip.AddrPortFrom(key.Pair().From, ports.SrcPort()), To: netip.AddrPortFrom(to, ports.DstPort()),
		Network: key.Network(), Receiver: key.Pair().Dst,
	}, true
}

// Invite passes the bursts of a flow to userspace for TrainsLast, to be sent as trains. flow is the receiver's
// Flood.Flow.
func (t *Table) Invite(flow uint32) error {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return fmt.Errorf("reading the clock of BPF programs: %w", err)
	}
	atomic.StoreUint64(&t.leaveGates.all[gateOf(flow)].trains, uint64(now.Nano()+int64(TrainsLast)))
	return nil
}

// Withdraw ends Invite early.
func (t *Table) Withdraw(flow uint32) {
	atomic.StoreUint64(&t.leaveGates.all[gateOf(flow)].trains, 0)
}
