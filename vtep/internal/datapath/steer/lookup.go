package steer

// The sk_lookup program overlayd_lookup chooses a socket by the source address and port. There is one for each local address. GRO runs
// it for every frame, and UDP for every datagram to which tc has not assigned a socket. KERNEL is SK_PASS without a socket.
//
//	if (local_port != port || protocol != UDP || family != local.family)
//		return KERNEL;
//	if (now < cache[source].until)                       // a bulk source
//		return KERNEL;
//	if (local_ip != local || remote_ip == ANY)
//		return KERNEL;
//
//	s = sources[source];                                 // written by arrive.go; both times are old if it is missing
//	if (now - s.own < recent)                            // encrypted or fragmented
//		return assign(receivers[hash(source)]);
//	if (shared && remote_port < underlay.FirstPort)      // not from overlayd
//		return now - s.own < 2 * recent ? assign(without_gro) : KERNEL;
//	if (now - s.bulk >= warm)
//		return assign(receivers[hash(source)]);
//	if (now - s.bulk >= recent || s.ticks < drainTicks)
//		return assign(without_gro);
//	return KERNEL;                                       // so GRO coalesces the TCP inside

import (
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/underlay"
)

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

// loadLookup assembles and loads the program of one local address.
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

// ifCached jumps to label if the cache gives the source in the context the kernel's socket. It also changes R7.
func (p *Port) ifCached(b *bpf.Program, address, size, port int16, label string) {
	const until = asm.R7
	p.findSlot(b, bpf.Ctx, address, size, port)
	b.Block(func(miss string) {
		b.Add(
			asm.LoadMem(until, slot, slotUntil, asm.DWord), asm.LoadMem(asm.R1, slot, slotTag, asm.DWord), asm.JNE.Reg(asm.R1, tag, miss),
			asm.FnJiffies64.Call(), asm.JLT.Reg(asm.R0, until, label),
		)
	})
}

// The code in arrive.go uses the rest of this file too.

// Results of findSlot.
const (
	tag  = asm.R2
	slot = asm.R3
)

// findSlot sets tag and slot for the source whose address and port are at offsets from base. Leading zeros of the address do not
// count. It also changes R5.
func (p *Port) findSlot(b *bpf.Program, base asm.Register, address, size, port int16) {
	const golden = -0x61c8864680b583eb // 2^64 divided by the golden ratio, as a signed number
	b.Add(asm.LoadImm(asm.R5, golden, asm.DWord), asm.Mov.Imm(tag, 0))
	for i := int16(0); i < size; i += 4 {
		b.Add(asm.LoadMem(slot, base, address+i, asm.Word), asm.Add.Reg(tag, slot), asm.Mul.Reg(tag, asm.R5))
	}
	b.Add(
		asm.LoadMem(slot, base, port, asm.Half), asm.Add.Reg(tag, slot), asm.Mul.Reg(tag, asm.R5),
		asm.Mov.Reg(asm.R5, tag), asm.RSh.Imm(asm.R5, 64-cacheBits), asm.LSh.Imm(asm.R5, slotBits),
		asm.LoadMapValue(slot, p.settings.FD(), settingCache), asm.Add.Reg(slot, asm.R5),
	)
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
