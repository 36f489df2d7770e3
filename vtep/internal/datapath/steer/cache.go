package steer

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// GRO runs the sk_lookup program for each frame of a bulk flow. A direct-mapped cache of the sources that have the kernel's socket
// saves it the lookup in Port.sources. A miss only costs time. The cache is part of the value of Port.settings.
const (
	cacheBits = 10
	slotBits  = 4
	cacheLen  = 1 << (cacheBits + slotBits)

	slotTag   = 0 // a hash of the source address and port
	slotUntil = 8 // when the source's bulk time ceases to be recent; 0 = it does not have the kernel's socket
)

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

// cache writes the slot of the key on the stack, with the time in R1. It changes R2, R3 and R5.
func (p *Port) cache(b *bpf.Program, key int16) {
	p.findSlot(b, asm.RFP, key, addressLen, key+addressLen)
	b.Add( // a reader never sees the tag with the time of another source
		asm.Mov.Imm(asm.R5, 0), asm.StoreMem(slot, slotUntil, asm.R5, asm.DWord),
		asm.StoreMem(slot, slotTag, tag, asm.DWord), asm.StoreMem(slot, slotUntil, asm.R1, asm.DWord),
	)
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
