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
	// floodRun and floodEvery are which packets of a run userspace is told of: this one, and then each so many later.
	floodRun   = 256
	floodEvery = 16384 // a power of two
	// floodBytes is for how many bytes of news there is room: a multiple of the size of a page, and a power of two.
	floodBytes = 64 << 10
	// TrainsLast is how long an invitation holds.
	TrainsLast = 10 * time.Second
)

// Flood is UDP that comes to a station of this host in quick succession, by the fast path.
type Flood struct {
	VTEP, Local netip.Addr     // whose datagrams carry it, and to which address of this host
	Flow        uint32         // by which Table.Invite at the VTEP knows it
	From, To    netip.AddrPort // of its packets
	Network     addr.VNI
	Receiver    addr.MAC
}

// Watch tells f of floods, and again while they last, until ctx ends.
func (t *Table) Watch(ctx context.Context, f func(*Flood)) error {
	stop := context.AfterFunc(ctx, func() { _ = t.floodReader.Flush() }) // it fails only if nobody reads any more
	defer stop()
	var r ringbuf.Record
	for {
		err := t.floodReader.ReadInto(&r)
		switch {
		case errors.Is(err, ringbuf.ErrFlushed):
			return nil
		case err != nil:
			return fmt.Errorf("reading a BPF ring buffer: %w", err)
		}
		if one, ok := t.flood(r.RawSample); ok {
			f(&one)
		}
	}
}

// flood reads what the program for arriving packets has written.
func (t *Table) flood(b []byte) (f Flood, ok bool) {
	var told flood
	if n, err := binary.Decode(b, binary.NativeEndian, &told); err != nil || n != len(b) {
		return f, false
	}
	key := &told.Pair
	hash, ok := t.inner(told.Head[:], &key.Ethernet, &key.From)
	if !ok {
		return f, false
	}
	ip := told.Head[header.EthernetLen:]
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

// Invite has userspace make trains of a flow for the next seconds, while it leaves in quick succession. flow is Flood.Flow of its
// receiver.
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
