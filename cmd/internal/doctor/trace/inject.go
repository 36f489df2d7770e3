package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/suppress"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// entry returns the outer flow of a packet from elsewhere, and the device on which it would come in.
func (o *Observer) entry(f Flow, d *Datagram) (outer Flow, uplink *device, err error) {
	outer, host := f, o.places[0]
	if d != nil {
		outer = Flow{header.ProtoUDP, netip.AddrPortFrom(d.From, 0), d.To}
	}
	var back route
	err = host.ns.Do(func() (err error) { back, err = lookUp(Flow{Dst: outer.Src}, nil, 0); return err })
	uplink = host.owner(outer.Dst.Addr())
	if uplink == nil && d != nil { // it is behind NAT
		outer.Dst = netip.AddrPortFrom(back.source, outer.Dst.Port())
	}
	if d == nil || uplink == nil || uplink.Kind == "loopback" || uplink.Kind == "dummy" {
		uplink = host.devices[back.Index]
	}
	if uplink == nil || !outer.valid() {
		if err == nil { // the route's device is newer than the list of devices, or has no address
			err = unix.ENODEV
		}
		return outer, nil, fmt.Errorf("this host has no route to %v: %w", outer.Src.Addr(), err)
	}
	return outer, uplink, nil
}

// Predict returns the step at which the host's own stack would drop a packet from elsewhere, or nil. For a datagram, it covers what
// Inject does not: the rules that depend on the uplink. d may be nil.
func (o *Observer) Predict(f Flow, d *Datagram) *overlaydv1.Step {
	outer, uplink, err := o.entry(f, d)
	if err != nil {
		s := verdict.Drops(cause.StepNoRouteBack, cause.Args{"error": err, "enter": ""})
		return verdict.At(o.node, HostName, verdict.OfReply(s))[0]
	}
	p := packet{Flow: f}
	if d != nil {
		p.outer, p.vni = outer, d.VNI
	}
	s := (&Track{observer: o}).newScene(o.places[0], request, p)
	s.traced, s.seen = false, &sighting{device: uplink, addressed: true}
	s.place.in(func() { s.readStack(uplink, netip.AddrPort{}) })
	step := s.cause()
	if step == nil || d != nil && !cause.HasCheck(step, cause.CheckFirewall, cause.CheckRPFilter) {
		return nil
	}
	return verdict.At(o.node, HostName, step)[0]
}

// Inject sends this host the datagram that a client elsewhere would send, and follows the packet in it. f has no source port. The
// datagram comes in by the loopback device, so it skips the uplink's tc filters and XDP program.
func (o *Observer) Inject(ctx context.Context, f Flow, d *Datagram) (Fate, error) {
	somePort := func(a netip.AddrPort) netip.AddrPort {
		return netip.AddrPortFrom(a.Addr(), uint16(1<<15+rand.N(1<<15)))
	}
	if f.Protocol != protoNeighbor {
		f.Src = somePort(f.Src)
	}
	outer, uplink, err := o.entry(f, d)
	if err != nil {
		return Fate{}, err
	}
	t, err := o.Expect(f)
	if err != nil {
		return Fate{}, err
	}
	outer.Src, t.injected = somePort(outer.Src), true
	var filtered bool
	if err := o.places[0].ns.Do(func() error {
		qdiscs, _ := nldump.Qdiscs(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: uplink.Index}}) // the device may be gone
		filtered = slices.ContainsFunc(qdiscs, func(q netlink.Qdisc) bool { return q.Type() == "ingress" || q.Type() == "clsact" })
		return sendRaw(outer.Dst.Addr(), ipPacket(outer, d.payload(f), 0))
	}); err != nil {
		return Fate{}, err
	}
	fate := t.Follow(ctx, answerTime)
	if last := t.requests().last(); last == nil || last.outer.valid() && !last.out && cause.HasCheck(fate.End, cause.CheckFirewall) {
		return Fate{}, errors.New("the firewall drops it on the loopback device")
	}
	fate.Path[0].Reason = "explain has injected it, in place of one on " + uplink.Name
	if uplink.XDP || filtered {
		fate.Unchecked = append(fate.Unchecked, "the tc filters and XDP program of "+uplink.Name)
	}
	return fate, nil
}

// Owns reports whether the host has an address.
func (o *Observer) Owns(a netip.Addr) bool { return o.places[0].owner(a) != nil }

// payload returns the VXLAN header and the frame.
func (d *Datagram) payload(f Flow) []byte {
	b := be.AppendUint32([]byte{8, 0, 0, 0}, d.VNI<<8)
	if f.Protocol == protoNeighbor {
		return append(b, suppress.Question(d.SrcMAC, f.Src.Addr(), f.Dst.Addr())...)
	}
	return append(b, frame(d.SrcMAC, d.DstMAC, ipPacket(f, payload(f), d.Size))...)
}

func frame(src, dst addr.MAC, ip []byte) []byte {
	kind := map[byte]uint16{4: unix.ETH_P_IP, 6: unix.ETH_P_IPV6}[ip[0]>>4]
	return append(be.AppendUint16(append(dst[:], src[:]...), kind), ip...)
}

// ipPacket builds a SYN, a ping of a size, or a datagram with a payload.
func ipPacket(f Flow, payload []byte, size int) []byte {
	p := f.Packet()
	start := rawip.HeaderLen(p.Dst)
	switch f.Protocol {
	case header.ProtoICMP:
		return p.Bytes(size)
	case header.ProtoTCP: // the sequence number tells its replies from those to an earlier SYN
		b := p.Bytes(0)
		t := header.TCP(b[start:])
		be.PutUint32(t[4:], rand.Uint32())
		t.SetChecksum(^checksum.Fold(checksum.Sum(t[4:8], uint64(^t.Checksum()))))
		return b
	}
	b := p.Bytes(start + header.UDPLen + len(payload))
	u := header.UDP(b[start:])
	copy(u[header.UDPLen:], payload)
	u.SetChecksum(cmp.Or(^checksum.Fold(checksum.Sum(payload, uint64(^u.Checksum()))), 0xffff)) // the payload was zeros
	return b
}

// sendRaw sends an IP packet as it is. It keeps the client's VTEP as the source, because a VXLAN device may learn that address.
func sendRaw(to netip.Addr, b []byte) error {
	family := unix.AF_INET6
	if to.Is4() {
		family = unix.AF_INET
	}
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket: %w", err)
	}
	defer unix.Close(fd)
	if err := unix.Sendto(fd, b, 0, rawip.Sockaddr(netip.AddrPortFrom(to, 0))); err != nil {
		return fmt.Errorf("send to %v: %w", to, err)
	}
	return nil
}
