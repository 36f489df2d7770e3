package bpftest

import (
	"cmp"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Loopback is the index of the device on which programs see the packets.
const Loopback = 1

// SkbTCIndex is the offset of tc_index in struct __sk_buff.
const SkbTCIndex = 44

// A test run can set neither a VLAN tag nor tc_index. So a first program prepares the packet by these fields, and then
// calls the program under test.
const (
	skbPriority = 32 // addTag, or the length of the carrier headers to remove: see Send
	skbIndex    = 36 // ingress_ifindex, which is copied to tc_index

	addTag    = 1
	tunnelled = 1 << 16 // a further bit of the priority
)

// Packet is a frame and its metadata.
type Packet struct {
	Data      []byte
	GSOSize   int  // bytes of payload in a segment; 0 = no GSO packet
	Tunnelled bool // the kernel has marked it as encapsulated, as a tunnel device does

	// Only for Run.
	Mark        uint32
	GSOSegments int
	Tagged      bool // it has a VLAN tag in its metadata
	TCIndex     uint16

	// Only for Send.
	Protocol uint16 // the EtherType in its metadata; 0 = that of the frame
}

// priority encodes what the first program has to do.
func (p *Packet) priority(carrier int) int {
	if p.Tagged {
		carrier = addTag
	}
	if p.Tunnelled {
		carrier |= tunnelled
	}
	return carrier
}

// Result is what a program has made of a packet.
type Result struct {
	Verdict int32
	Data    []byte
	Mark    uint32
}

// Runner passes packets to programs.
type Runner struct {
	t      testing.TB
	first  *ebpf.Program
	next   *ebpf.Map // holds loaded
	loaded *ebpf.Program
	socket int // 0 until the first Send
}

// New returns a Runner that lasts until the test ends.
func New(t testing.TB) *Runner {
	t.Helper()
	next, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.ProgramArray, KeySize: 4, ValueSize: 4, MaxEntries: 1})
	linktest.Must(t, err)
	t.Cleanup(func() { next.Close() })
	p := new(bpf.Program)
	p.Add(asm.Mov.Reg(bpf.Ctx, asm.R1))
	p.Field(asm.R1, skbIndex)
	p.Add(asm.StoreMem(bpf.Ctx, SkbTCIndex, asm.R1, asm.Word))
	const roomMAC, fixedGSO, encapIPv4, encapIPv6 = 1, 1, 2, 4 // arguments of bpf_skb_adjust_room
	p.Block(func(end string) {                                 // adding a header sets the mark, and removing it does not clear that
		p.Field(asm.R1, skbPriority)
		p.Add(asm.And.Imm(asm.R1, tunnelled), asm.JEq.Imm(asm.R1, 0, end), asm.Mov.Imm(asm.R4, fixedGSO|encapIPv4))
		p.Block(func(four string) {
			p.Field(asm.R1, bpf.SkbProtocol)
			p.Add(asm.JEq.Imm(asm.R1, int32(bpf.Swap16(header.EtherTypeIPv4)), four), asm.Mov.Imm(asm.R4, fixedGSO|encapIPv6))
		})
		for _, by := range []int32{header.IPv6Len, -header.IPv6Len} {
			p.Add(
				asm.Mov.Reg(asm.R1, bpf.Ctx),
				asm.Mov.Imm(asm.R2, by),
				asm.Mov.Imm(asm.R3, roomMAC),
				asm.FnSkbAdjustRoom.Call(),
				asm.Mov.Imm(asm.R4, fixedGSO),
			)
		}
	})
	p.Block(func(end string) {
		p.Field(asm.R2, skbPriority)
		p.Add(asm.And.Imm(asm.R2, tunnelled-1), asm.JEq.Imm(asm.R2, 0, end), asm.Mov.Reg(asm.R1, bpf.Ctx))
		p.Block(func(remove string) {
			p.Add(
				asm.JNE.Imm(asm.R2, addTag, remove),
				asm.Mov.Imm(asm.R2, int32(bpf.Swap16(unix.ETH_P_8021Q))), asm.Mov.Imm(asm.R3, 5), asm.FnSkbVlanPush.Call(),
			)
			p.Jump(end)
		})
		p.Add(asm.Neg.Imm(asm.R2, 0), asm.Mov.Imm(asm.R3, roomMAC), asm.Mov.Imm(asm.R4, fixedGSO), asm.FnSkbAdjustRoom.Call())
	})
	p.Add(asm.Mov.Reg(asm.R1, bpf.Ctx), asm.LoadMapPtr(asm.R2, next.FD()), asm.Mov.Imm(asm.R3, 0), asm.FnTailCall.Call())
	p.Return(bpf.Drop)
	return &Runner{t: t, first: Load(t, p, "bpftest"), next: next}
}

// Load loads a tc program until the test ends.
func Load(t testing.TB, p *bpf.Program, name string) *ebpf.Program {
	t.Helper()
	prog, err := p.Load(name)
	linktest.Must(t, err)
	t.Cleanup(func() { prog.Close() })
	return prog
}

func (r *Runner) use(prog *ebpf.Program) {
	if r.loaded != prog {
		linktest.Must(r.t, r.next.Put(uint32(0), prog))
		r.loaded = prog
	}
}

// Run passes a packet to a program with BPF_PROG_TEST_RUN. A redirect has no effect. The packet is for this host if its
// destination MAC address is zero.
func (r *Runner) Run(prog *ebpf.Program, p Packet) Result {
	r.t.Helper()
	r.use(prog)
	in, out := make([]byte, bpf.SkbGSOSize+4), make([]byte, 512)
	put := func(field int, value uint32) { binary.NativeEndian.PutUint32(in[field:], value) }
	put(bpf.SkbMark, p.Mark)
	put(bpf.SkbGSOSize, uint32(p.GSOSize))
	put(bpf.SkbGSOSegs, uint32(p.GSOSegments))
	put(skbIndex, uint32(p.TCIndex))
	put(skbPriority, uint32(p.priority(0)))
	o := ebpf.RunOptions{Data: p.Data, DataOut: make([]byte, len(p.Data)+256), Context: in, ContextOut: out}
	verdict, err := r.first.Run(&o)
	if err != nil {
		r.t.Fatalf("running %v on %x: %v", prog, p.Data, err)
	}
	return Result{int32(verdict), o.DataOut, binary.NativeEndian.Uint32(out[bpf.SkbMark:])}
}

// Send passes a real packet to a program at the egress of the loopback device, and drops it if the program passes it on.
// The program has run when Send returns.
//
// A GSO packet has the GSO type of TCP, as GRO leaves it on tunnelled TCP. A packet socket takes that type only with TCP
// headers, so the frame travels behind carrier headers that the first program removes.
func (r *Runner) Send(prog *ebpf.Program, p Packet) {
	r.t.Helper()
	r.use(prog)
	if r.socket == 0 {
		drop := new(bpf.Program)
		drop.Return(bpf.Drop)
		hook, o := bpf.Hook{Device: Loopback, Egress: true}, bpf.Options{Classic: true} // the newest filter runs first
		linktest.Must(r.t, hook.Attach(Load(r.t, drop, "bpftest_drop"), o), hook.Attach(r.first, o))
		r.socket = Socket(r.t, Loopback, 0)
		linktest.Must(r.t, unix.SetsockoptInt(r.socket, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1))
	}
	vnet, frame, etherType := make([]byte, 10), p.Data, header.Ethernet(p.Data).EtherType() // vnet is a struct virtio_net_hdr
	if p.GSOSize > 0 {
		carrier, kind := frametest.TCP4, byte(unix.VIRTIO_NET_HDR_GSO_TCPV4)
		if etherType == header.EtherTypeIPv6 {
			carrier, kind = frametest.TCP6, unix.VIRTIO_NET_HDR_GSO_TCPV6
		}
		frame, vnet[1] = carrier(frametest.Opts{Data: p.Data[header.EthernetLen:]}).Bytes(), kind
		copy(frame, p.Data[:header.EthernetLen])
		binary.NativeEndian.PutUint16(vnet[2:], uint16(min(len(frame), 256))) // the linear part holds all headers
		binary.NativeEndian.PutUint16(vnet[4:], uint16(p.GSOSize))
	}
	to := &unix.SockaddrLinklayer{Ifindex: Loopback, Protocol: bpf.Swap16(cmp.Or(p.Protocol, etherType))}
	linktest.Must(r.t, unix.SetsockoptInt(r.socket, unix.SOL_SOCKET, unix.SO_PRIORITY, p.priority(len(frame)-len(p.Data))))
	if err := unix.Sendto(r.socket, append(vnet, frame...), 0, to); err != nil && !errors.Is(err, unix.ENOBUFS) { // that is a drop
		r.t.Fatalf("sending %d bytes: %v", len(p.Data), err)
	}
}

// Socket opens a non-blocking packet socket on a device until the test ends. It receives the frames of one EtherType.
func Socket(t testing.TB, device int, etherType uint16) int {
	t.Helper()
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	linktest.Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	linktest.Must(t, unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: device, Protocol: bpf.Swap16(etherType)}))
	return fd
}
