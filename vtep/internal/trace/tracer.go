package trace

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

// Tracer watches for one packet: at both ends of a container's veth, and among the drops of this host.
type Tracer struct {
	host    *Host
	network string
	packet  FiveTuple
	since   uint64 // sequence number of the last drop before the trace
	sockets []*link.Ear
	seen    [2]atomic.Bool // at the port of the bridge, and in the container
	readers sync.WaitGroup
	end     func() // lets the fast path bypass the ports again
}

// Trace starts to watch for a packet at the container of an endpoint.
func (h *Host) Trace(network, id string, p FiveTuple) (*Tracer, error) {
	n, ns, c, err := h.container(network, id)
	err = cmp.Or(err, c.Lost)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	outer := n.Sandbox.Namespace
	if c.Veth != "" {
		outer, err = link.OpenNamespace(hostNetNS)
		if err != nil {
			return nil, err
		}
		defer outer.Close()
	}
	t := &Tracer{host: h, network: network, packet: p, end: h.Fast.Watch(), since: h.lastDrop()}
	devices := []string{cmp.Or(c.Veth, link.HostEnd(id)), c.Inside.Interface}
	for i, in := range []*link.Namespace{outer, ns} {
		socket, err := in.Overhear(devices[i], p.filter())
		if err != nil {
			return nil, errors.Join(err, t.Close())
		}
		t.sockets = append(t.sockets, socket)
		t.readers.Go(func() { // tracer
			_, err := socket.Read(make([]byte, header.EthernetLen))
			t.seen[i].Store(err == nil)
		})
	}
	return t, nil
}

// Seen reports whether the packet has passed the bridge port and the container's interface.
func (t *Tracer) Seen() (port, container bool) { return t.seen[0].Load(), t.seen[1].Load() }

// Dropped returns why overlayd has dropped the packet here, or NotDropped.
func (t *Tracer) Dropped() forward.DropReason {
	for _, s := range t.host.Samples.After(t.since) {
		b, _ := frameOf(&s)
		if len(b) <= header.EthernetLen || s.Sealed && s.Network != t.network { // do not leak another encrypted network
			continue
		}
		if p, err := ParsePacket(b[header.EthernetLen:]); err == nil && p == t.packet {
			return s.Reason
		}
	}
	return forward.NotDropped
}

// Await returns when the packet was seen at both places or dropped here, or when ctx ends.
func (t *Tracer) Await(ctx context.Context) {
	loop.Until(ctx, 5*time.Millisecond, func() bool { return t.seen[0].Load() && t.seen[1].Load() || t.Dropped() != forward.NotDropped })
}

// Close ends the trace.
func (t *Tracer) Close() (err error) {
	t.end()
	for _, s := range t.sockets {
		err = errors.Join(err, s.Close())
	}
	t.readers.Wait()
	return err
}

// filter returns a classic BPF program that accepts the frames that hold the packet.
func (p *FiveTuple) filter() []bpf.Instruction {
	const ip = header.EthernetLen
	type field struct {
		offset, size int
		value        uint32
	}
	fields := []field{{ip - 2, 2, uint32(header.EtherTypeIPv4)}}
	protocol, upper := p.Protocol, ip+header.IPv4MinLen
	addresses := func(a netip.Addr, offset int) {
		for b := a.AsSlice(); len(b) > 0; b = b[4:] {
			fields = append(fields, field{offset, 4, binary.BigEndian.Uint32(b)})
			offset += 4
		}
	}
	if p.Dst.Is4() {
		fields = append(fields, field{ip + 9, 1, uint32(protocol)})
		addresses(p.Src, ip+12)
		addresses(p.Dst, ip+16)
	} else {
		if protocol == header.ProtoICMP {
			protocol = header.ProtoICMPv6
		}
		upper = ip + header.IPv6Len
		fields = []field{{ip - 2, 2, uint32(header.EtherTypeIPv6)}, {ip + 6, 1, uint32(protocol)}}
		addresses(p.Src, ip+8)
		addresses(p.Dst, ip+24)
	}
	if p.Protocol == header.ProtoICMP {
		fields = append(fields, field{upper + 4, 2, uint32(p.SrcPort)})
	} else {
		fields = append(fields, field{upper, 2, uint32(p.SrcPort)}, field{upper + 2, 2, uint32(p.DstPort)})
	}
	var out []bpf.Instruction
	for i, f := range fields {
		out = append(out,
			bpf.LoadAbsolute{Off: uint32(f.offset), Size: f.size},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: f.value, SkipFalse: uint8(2*(len(fields)-i) - 1)})
	}
	return append(out, bpf.RetConstant{Val: 1 << 16}, bpf.RetConstant{Val: 0})
}

// TestPacket is a packet that a container is about to send.
type TestPacket struct {
	Packet FiveTuple
	fd     int
	ns     *link.Namespace
}

// Prepare opens the socket from which the container of an endpoint sends a test packet.
func (h *Host) Prepare(network, id string, p FiveTuple) (*TestPacket, error) {
	_, ns, c, err := h.container(network, id)
	err = cmp.Or(err, c.Lost)
	if err != nil {
		return nil, err
	}
	s := &TestPacket{Packet: p, fd: -1, ns: ns}
	if !p.Src.IsValid() {
		w, err := ns.WayTo(p.Src, p.Dst)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.Packet.Src = w.Src
	}
	if err := ns.Do(s.open); err != nil {
		return nil, errors.Join(fmt.Errorf("open a socket in the container for a test packet to %v: %w", p.Dst, err), s.Close())
	}
	return s, nil
}

// open creates the socket. Its port, or a chosen ICMP identifier, identifies the packet.
func (s *TestPacket) open() (err error) {
	p := &s.Packet
	family, kind, protocol := unix.AF_INET, unix.SOCK_DGRAM, 0
	if p.Dst.Is6() {
		family = unix.AF_INET6
	}
	switch p.Protocol {
	case header.ProtoTCP:
		kind = unix.SOCK_STREAM
	case header.ProtoICMP:
		kind, protocol = unix.SOCK_RAW, unix.IPPROTO_ICMP
		if p.Dst.Is6() {
			protocol = unix.IPPROTO_ICMPV6
		}
	}
	s.fd, err = unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return err
	}
	if err := unix.Bind(s.fd, sockaddr(p.Src, 0)); err != nil {
		return err
	}
	if p.Protocol == header.ProtoICMP {
		p.SrcPort = uint16(time.Now().UnixNano() / 1000)
		return nil
	}
	at, err := unix.Getsockname(s.fd)
	switch a := at.(type) {
	case *unix.SockaddrInet4:
		p.SrcPort = uint16(a.Port)
	case *unix.SockaddrInet6:
		p.SrcPort = uint16(a.Port)
	}
	return err
}

func sockaddr(a netip.Addr, port uint16) unix.Sockaddr {
	if a.Is4() {
		return &unix.SockaddrInet4{Port: int(port), Addr: a.As4()}
	}
	return &unix.SockaddrInet6{Port: int(port), Addr: a.As16()}
}

// Fire sends the packet, and returns any socket error.
func (s *TestPacket) Fire() error {
	p := &s.Packet
	switch p.Protocol {
	case header.ProtoTCP:
		if err := unix.Connect(s.fd, sockaddr(p.Dst, p.DstPort)); err != nil && !errors.Is(err, unix.EINPROGRESS) {
			return err
		}
		return nil
	case header.ProtoUDP:
		return unix.Sendto(s.fd, nil, 0, sockaddr(p.Dst, p.DstPort))
	}
	whole := p.Bytes(0)
	skip := header.IPv4MinLen
	if p.Dst.Is6() {
		skip = header.IPv6Len
	}
	return unix.Sendto(s.fd, whole[skip:], 0, sockaddr(p.Dst, 0))
}

// Close closes the socket and releases the namespace.
func (s *TestPacket) Close() error {
	var err error
	if s.fd >= 0 {
		err = unix.Close(s.fd)
		s.fd = -1
	}
	return errors.Join(err, s.ns.Close())
}
