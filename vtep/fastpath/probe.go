package fastpath

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
)

// redirected is the verdict TC_ACT_REDIRECT.
const redirected = 7

// probe test-runs the programs without a device: it encapsulates a packet and decapsulates it again.
func (t *Table) probe() error {
	const vni, ttl, source = addr.VNI(42), 64, 50000
	here, there := netip.AddrFrom4([4]byte{192, 0, 2, 1}), netip.AddrFrom4([4]byte{192, 0, 2, 2})
	frame := echo()
	k, _, ok := t.Leaving(0, frame)
	if !ok {
		return errors.New("the test packet is not eligible for the fast path")
	}
	slot, err := t.NewSlot()
	if err != nil {
		return err
	}
	defer t.FreeSlot(slot)
	limit := Limit{MaxFrame: len(frame)}
	way := &Way{Device: 1, Local: here, Peer: there, VNI: vni, TTL: ttl, Sources: []uint16{source}}
	if err := t.SetLeave(k, slot, way, limit); err != nil {
		return fmt.Errorf("adding an entry: %w", err)
	}
	defer func() { _ = t.UnsetLeave(k) }()
	wrapped, err := try(t.leaving(0, 0), "overlayd_leave", frame, encapLen)
	if err != nil {
		return fmt.Errorf("encapsulating a test packet: %w", err)
	}
	at := header.EthernetLen + outerLen
	if !bytes.Equal(wrapped[at:], frame) || checksum.Checksum(wrapped[header.EthernetLen:header.EthernetLen+header.IPv4MinLen]) != 0 {
		return fmt.Errorf("encapsulation produced a wrong packet: %x", wrapped)
	}

	if err := t.SetLocals([]netip.Addr{there}); err != nil {
		return err
	}
	defer func() { _ = t.SetLocals(nil) }()
	back, ok := t.Arriving(here, there, wrapped[header.EthernetLen+header.IPv4MinLen+header.UDPLen:])
	if !ok {
		return errors.New("the test packet is not eligible for the fast path")
	}
	if err := t.SetArrive(back, slot, Target{Device: 1}, limit); err != nil {
		return fmt.Errorf("adding an entry: %w", err)
	}
	defer func() { _ = t.UnsetArrive(back) }()
	unwrapped, err := try(t.arriving(), "overlayd_arrive", wrapped, -encapLen)
	if err != nil {
		return fmt.Errorf("decapsulating a test packet: %w", err)
	}
	if !bytes.Equal(unwrapped, frame) {
		return fmt.Errorf("decapsulation produced a wrong packet: %x", unwrapped)
	}
	if n, _, _ := t.Count(slot); n != 2 {
		return fmt.Errorf("2 packets were counted as %d", n)
	}
	return nil
}

// probeDecapUDP returns the flag decapUDP if the kernel supports it, otherwise 0. Without it a decapsulated superframe
// keeps its tunnel GSO type. If a station forwards it, a device without tunnel offload needs software segmentation, and
// a TAP passes it to the slow path.
func probeDecapUDP() int32 {
	p := new(program)
	p.Add(asm.Mov.Reg(ctx, asm.R1))
	p.room(-encapLen, fixedGSO|decapUDP, "refused")
	p.Add(asm.Mov.Imm(asm.R0, redirected), asm.Return())
	p.At("refused")
	p.Add(asm.Mov.Imm(asm.R0, tcxNext), asm.Return())
	if _, err := try(p, "overlayd_probe", append(echo(), make([]byte, encapLen)...), -encapLen); err != nil {
		return 0
	}
	return decapUDP
}

// try test-runs a program, checks that the packet grew by grow bytes, and returns the result.
func try(p *program, name string, packet []byte, grow int) ([]byte, error) {
	prog, err := p.Load(name)
	if err != nil {
		return nil, err
	}
	defer prog.Close()
	run := ebpf.RunOptions{Data: packet, DataOut: make([]byte, len(packet)+encapLen)}
	verdict, err := prog.Run(&run)
	if err != nil {
		return nil, fmt.Errorf("running the BPF program %s: %w", name, err)
	}
	if verdict != redirected || len(run.DataOut) != len(packet)+grow {
		return nil, fmt.Errorf("the BPF program %s returned %d, and %d bytes of %d", name, int32(verdict), len(run.DataOut), len(packet))
	}
	return run.DataOut, nil
}

// echo returns a frame with an ICMP echo request.
func echo() []byte {
	b := make([]byte, header.EthernetLen+header.IPv4MinLen+header.UDPLen)
	eth := header.Ethernet(b)
	copy(b, []byte{2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1})
	eth.SetEtherType(header.EtherTypeIPv4)
	ip := b[header.EthernetLen:]
	ip[0], ip[8], ip[9] = 0x45, 64, header.ProtoICMP
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)))
	copy(ip[12:], []byte{198, 51, 100, 1, 198, 51, 100, 2})
	ip[header.IPv4MinLen] = header.ICMPEcho
	return b
}
