package steer

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// A key of Port.sources is a source address, the source port in network byte order, and two zero bytes. It has the size of a socketKey.
const (
	addressLen = 16
	keyLen     = addressLen + 4
)

// Offsets in a value of Port.sources. All fields have 8 bytes. Times are jiffies, which a program reads without a call.
const (
	sourceOwn   = 0  // when the source sent an encrypted datagram or a first fragment for overlayd
	sourceBulk  = 8  // when it sent a large plain TCP segment
	sourceTicks = 16 // in how many clock ticks it has done so since it last had a receiver with UDP_GRO
	sourceLen   = 24
)

// Offsets in the value of Port.settings.
const (
	settingShared = 0 // 1 while other devices use the port
	settingZeros  = 8 // a new value of Port.sources
	settingCache  = settingZeros + sourceLen
	settingsLen   = settingCache + cacheLen
)

const (
	// recent is how long a time in Port.sources counts. It is short, because the kernel's socket drops the datagrams that tc
	// does not see, as when IPsec begins to cover the source.
	recent = time.Second
	// warm is how long a source stays without UDP_GRO after bulk TCP, so that its next burst is coalesced from the
	// start.
	warm = time.Minute

	// GRO looks up the socket when it coalesces a packet, and again when it completes it. Datagrams that are coalesced
	// for a UDP_GRO socket but completed for the kernel's become one TCP segment with headers in its payload, marked as
	// verified. So a source uses a socket without UDP_GRO until it has sent in this many ticks. A NAPI poll flushes
	// packets older than a tick. A switch in the other direction loses at most the packet that GRO holds.
	drainTicks = 5
)

// jiffies converts a duration. The resolution of the coarse clock is one jiffy.
func jiffies(d time.Duration) int32 {
	tick := unix.NsecToTimespec(int64(time.Millisecond))
	_ = unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &tick) // every kernel with BPF has this clock
	return int32(int64(d) / tick.Nano())
}

// Offsets in struct bpf_sk_lookup.
const (
	lookupFamily     = 8
	lookupProtocol   = 12
	lookupRemote4    = 16
	lookupRemote6    = 20
	lookupRemotePort = 36 // in network byte order
	lookupLocal4     = 40
	lookupLocal6     = 44
	lookupLocalPort  = 60
)

// Stack offsets for the sk_lookup program, Divert and Assign.
const (
	sourceAt = -24 // a key of Port.sources
	socketAt = -48 // a socketKey
)

// lookupPass is SK_PASS. Unless the program has chosen a socket, the lookup goes on and finds the kernel's.
const lookupPass = 1

// loadLookup loads the sk_lookup program of one local address. GRO runs it for every frame, and UDP for every datagram to which
// tc has not assigned a socket.
//
//	if not UDP to the address and the port, or from the unspecified address: kernel
//	if the source's own time is recent: receiver
//	if the port is shared and the source port is none of overlayd's:
//		if its own time was recent until a moment ago: receiver without UDP_GRO
//		kernel
//	if its bulk time is not warm: receiver
//	if its bulk time is not recent, or it has too few ticks: receiver without UDP_GRO
//	kernel
func (p *Port) loadLookup(local netip.Addr) (*ebpf.Program, error) {
	const ownAge, bulkAge, ticks = asm.R7, asm.R8, asm.R9
	family, size, remoteField, localField := int32(unix.AF_INET6), int16(addressLen), int16(lookupRemote6), int16(lookupLocal6)
	if local.Is4() {
		family, size, remoteField, localField = unix.AF_INET, 4, lookupRemote4, lookupLocal4
	}
	b := new(bpf.Program)
	b.Add(asm.Mov.Reg(bpf.Ctx, asm.R1))
	for _, f := range [][2]int32{{lookupLocalPort, int32(p.number)}, {lookupProtocol, unix.IPPROTO_UDP}, {lookupFamily, family}} {
		b.Field(asm.R1, int16(f[0]))
		b.Add(asm.JNE.Imm(asm.R1, f[1], "kernel"))
	}
	p.ifCached(b, remoteField, size, lookupRemotePort, "kernel")
	b.Zero(socketAt, keyLen)
	b.Copy(socketAt+addressLen-size, bpf.Ctx, localField, size)
	b.Expect(socketAt+addressLen-size, local.AsSlice(), "kernel")
	b.Zero(sourceAt, keyLen)
	b.Copy(sourceAt+addressLen-size, bpf.Ctx, remoteField, size)
	b.Copy(sourceAt+addressLen, bpf.Ctx, lookupRemotePort, 2)
	b.Get(asm.R1, sourceAt, asm.DWord)
	b.Get(asm.R2, sourceAt+8, asm.DWord)
	b.Add(asm.Or.Reg(asm.R1, asm.R2), asm.JEq.Imm(asm.R1, 0, "kernel"))

	b.Add(asm.Mov.Imm(ownAge, jiffies(warm)), asm.Mov.Imm(bulkAge, jiffies(warm)), asm.Mov.Imm(ticks, 0))
	b.Block(func(unknown string) {
		b.Lookup(p.sources, sourceAt, unknown)
		b.Add(
			asm.LoadMem(ownAge, asm.R0, sourceOwn, asm.DWord),
			asm.LoadMem(bulkAge, asm.R0, sourceBulk, asm.DWord),
			asm.LoadMem(ticks, asm.R0, sourceTicks, asm.DWord),
			asm.FnJiffies64.Call(),
			asm.Neg.Imm(ownAge, 0), asm.Add.Reg(ownAge, asm.R0),
			asm.Neg.Imm(bulkAge, 0), asm.Add.Reg(bulkAge, asm.R0),
		)
	})
	b.Add(asm.JSLT.Imm(ownAge, jiffies(recent), "receiver"))
	b.Block(func(ours string) {
		p.unlessShared(b, ours)
		b.GetBE(asm.R1, sourceAt+addressLen, asm.Half)
		b.Add(asm.JGE.Imm(asm.R1, underlay.FirstPort, ours), asm.JSLT.Imm(ownAge, jiffies(2*recent), "without GRO"))
		b.Jump("kernel")
	})
	b.Add(
		asm.JSGE.Imm(bulkAge, jiffies(warm), "receiver"), asm.JSGE.Imm(bulkAge, jiffies(recent), "without GRO"),
		asm.JGE.Imm(ticks, drainTicks, "kernel"),
	)
	b.At("without GRO")
	b.Set(socketAt+addressLen, int32(p.receivers), asm.Word)
	b.Jump("assign")
	b.At("receiver")
	p.chooseReceiver(b)
	b.At("assign")
	b.Lookup(p.sockets, socketAt, "kernel")
	assign(b)
	b.At("kernel")
	b.Return(lookupPass)

	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "overlayd_lookup", Type: ebpf.SkLookup, AttachType: ebpf.AttachSkLookup, License: "Apache-2.0", Instructions: b.Instructions,
	})
	if err != nil {
		return nil, fmt.Errorf("loading the sk_lookup program: %w", err)
	}
	return prog, nil
}

// unlessShared jumps to label unless other devices use the port.
func (p *Port) unlessShared(b *bpf.Program, label string) {
	b.Add(asm.LoadMapValue(asm.R1, p.settings.FD(), settingShared), asm.LoadMem(asm.R1, asm.R1, 0, asm.Word), asm.JEq.Imm(asm.R1, 0, label))
}

// chooseReceiver sets the index of the key at socketAt to a hash of the key at sourceAt.
func (p *Port) chooseReceiver(b *bpf.Program) {
	const golden = -0x61c88647 // 2^32 divided by the golden ratio, as a signed number
	b.Add(asm.Mov.Imm(asm.R1, 0))
	for i := int16(0); i < keyLen; i += 4 {
		b.Get(asm.R2, sourceAt+i, asm.Word)
		b.Add(
			asm.Xor.Reg32(asm.R1, asm.R2), asm.Mul.Imm32(asm.R1, golden),
			asm.Mov.Reg32(asm.R2, asm.R1), asm.RSh.Imm32(asm.R2, 16), asm.Xor.Reg32(asm.R1, asm.R2),
		)
	}
	b.Add(asm.Mod.Imm32(asm.R1, int32(p.receivers)))
	b.Put(socketAt+addressLen, asm.R1, asm.Word)
}

// assign gives the packet to the socket in R0, and releases the socket. It changes the register socket.
func assign(b *bpf.Program) {
	b.Add(
		asm.Mov.Reg(socket, asm.R0),
		asm.Mov.Reg(asm.R1, bpf.Ctx), asm.Mov.Reg(asm.R2, socket), asm.Mov.Imm(asm.R3, 0), asm.FnSkAssign.Call(),
		asm.Mov.Reg(asm.R1, socket), asm.FnSkRelease.Call(),
	)
}
