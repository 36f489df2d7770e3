package vtep

import (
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
	"github.com/overlayd/overlayd/vtep/link"
)

// Spotter looks out for one packet at the container of an endpoint, on both sides of its port, and among what this host drops.
type Spotter struct {
	v       *VTEP
	network string
	p       Packet
	last    uint64 // sequence number of the last drop before
	ears    [2]*link.Ear
	seen    [2]atomic.Bool // at the port of the bridge, and in the container
	work    sync.WaitGroup
	end     func() // of having packets pass the port
}

// Spot begins to look out for a packet, of which all fields but DstPort of a ping are stated. Close ends it. The errors are those of Depart.
func (v *VTEP) Spot(network, id string, p Packet) (*Spotter, error) {
	n, ns, c, err := v.container(network, id)
	if err != nil {
		return nil, err
	}
	if c.Lost != nil {
		return nil, c.Lost
	}
	defer ns.Close()
	s := &Spotter{v: v, network: n.cfg.Name, p: p, end: v.pairs.WatchPorts()}
	if all := v.samples.After(0); len(all) > 0 {
		s.last = all[len(all)-1].Seq
	}
	for i, at := range []struct {
		ns     *link.Namespace
		device string
	}{{n.sandbox.Namespace, link.HostEnd(id)}, {ns, c.Inside.Interface}} {
		ear, err := at.ns.Overhear(at.device, p.filter())
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.ears[i] = ear
		s.work.Go(func() { // spotter
			_, err := ear.Read(make([]byte, header.EthernetLen))
			s.seen[i].Store(err == nil)
		})
	}
	return s, nil
}

// Seen reports whether the packet has passed the port of the bridge, and whether the container's interface.
func (s *Spotter) Seen() (port, container bool) { return s.seen[0].Load(), s.seen[1].Load() }

// Dropped returns why overlayd has dropped the packet here, or NotDropped.
func (s *Spotter) Dropped() forward.DropReason {
	for _, d := range s.v.samples.After(s.last) {
		if d.Sealed && d.Network != s.network { // the caller may have no right to know
			continue
		}
		b := d.Data[:d.Kept]
		if d.Outer {
			b = b[min(len(b), header.VXLANLen):]
		}
		if len(b) <= header.EthernetLen {
			continue
		}
		if p, err := ParsePacket(b[header.EthernetLen:]); err == nil && p == s.p {
			return d.Reason
		}
	}
	return forward.NotDropped
}

// Close ends looking out.
func (s *Spotter) Close() error {
	s.end()
	var errs []error
	for _, e := range s.ears {
		if e != nil {
			errs = append(errs, e.Close())
		}
	}
	s.work.Wait()
	return errors.Join(errs...)
}

// filter takes the frames that hold the packet.
func (p *Packet) filter() []bpf.Instruction {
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
		out = append(out, bpf.LoadAbsolute{Off: uint32(f.offset), Size: f.size}, bpf.JumpIf{Cond: bpf.JumpEqual, Val: f.value, SkipFalse: uint8(2*(len(fields)-i) - 1)})
	}
	return append(out, bpf.RetConstant{Val: 1 << 16}, bpf.RetConstant{Val: 0})
}

// Shot is a packet that a container is about to send.
type Shot struct {
	Packet Packet
	fd     int
	ns     *link.Namespace
}

// Aim prepares what Fire has the container of an endpoint send, by a socket of its own: a ping, an empty datagram, or the SYN of a connection
// that is closed again. The errors are those of Depart, or of its kernel.
func (v *VTEP) Aim(network, id string, p Packet) (*Shot, error) {
	_, ns, c, err := v.container(network, id)
	if err != nil {
		return nil, err
	}
	if c.Lost != nil {
		return nil, c.Lost
	}
	s := &Shot{Packet: p, fd: -1, ns: ns}
	if !p.Src.IsValid() {
		w, err := ns.WayTo(p.Src, p.Dst)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.Packet.Src = w.Src
	}
	if err := ns.Do(s.open); err != nil {
		return nil, errors.Join(fmt.Errorf("have the container send a packet to %v: %w", p.Dst, err), s.Close())
	}
	return s, nil
}

// open makes the socket. Its port, or else a number of our choice, tells the packet from others.
func (s *Shot) open() (err error) {
	p := &s.Packet
	family, kind, protocol := unix.AF_INET, unix.SOCK_DGRAM, 0
	if p.Dst.Is6() {
		family = unix.AF_INET6
	}
	switch p.Protocol {
	case header.ProtoTCP:
		kind = unix.SOCK_STREAM
	case header.ProtoICMP:
		if kind, protocol = unix.SOCK_RAW, unix.IPPROTO_ICMP; p.Dst.Is6() {
			protocol = unix.IPPROTO_ICMPV6
		}
	}
	if s.fd, err = unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol); err != nil {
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

// Fire sends the packet. An error is the answer of the container's kernel.
func (s *Shot) Fire() error {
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

// Close ends the connection, if it is one.
func (s *Shot) Close() error {
	var err error
	if s.fd >= 0 {
		err = unix.Close(s.fd)
		s.fd = -1
	}
	return errors.Join(err, s.ns.Close())
}

// Await returns when the packet was seen at both places or dropped here, or when ctx ends.
func (s *Spotter) Await(ctx context.Context) {
	const pause = 5 * time.Millisecond
	for tick := time.NewTicker(pause); ; {
		if port, there := s.Seen(); port && there || s.Dropped() != forward.NotDropped {
			tick.Stop()
			return
		}
		select {
		case <-ctx.Done():
			tick.Stop()
			return
		case <-tick.C:
		}
	}
}
