package bpf

import (
	"encoding/binary"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
)

// Offsets of the fields of struct __sk_buff (include/uapi/linux/bpf.h).
const (
	SkbLen      = 0
	SkbPktType  = 4
	SkbMark     = 8
	SkbProtocol = 16
	SkbVLAN     = 20
	SkbDevice   = 40
	SkbGSOSegs  = 164
	SkbGSOSize  = 176
)

// Verdicts of a tc program. They are the same for tcx and for classic filters.
const (
	Next       = -1 // the next program gets the packet, and then the stack
	Drop       = 2
	Consumed   = 4 // the packet is freed, and does not count as dropped
	Redirected = 7
)

// Ctx is the register in which a program keeps its context.
const Ctx = asm.R6

// Program is a BPF program that is being assembled. Stack offsets are negative. The methods may change R0 to R5.
type Program struct {
	asm.Instructions
	RawIP bool // it runs on a device whose packets have no Ethernet header

	label  string // of the next instruction
	labels int    // that NewLabel has made
}

// IPOffset returns the offset of the first IP header in a packet.
func (p *Program) IPOffset() int16 {
	if p.RawIP {
		return 0
	}
	return 14
}

// Add appends instructions.
func (p *Program) Add(ins ...asm.Instruction) {
	if p.label != "" {
		ins[0] = ins[0].WithSymbol(p.label)
		p.label = ""
	}
	p.Instructions = append(p.Instructions, ins...)
}

// At labels the next instruction.
func (p *Program) At(label string) {
	if p.label != "" { // an instruction has only one
		p.Jump(label)
	}
	p.label = label
}

// NewLabel returns a label that the program does not have yet.
func (p *Program) NewLabel() string {
	p.labels++
	return fmt.Sprint("label ", p.labels)
}

// Block assembles body, which can jump to end to skip its rest.
func (p *Program) Block(body func(end string)) {
	end := p.NewLabel()
	body(end)
	p.At(end)
}

// Jump jumps to a label.
func (p *Program) Jump(label string) { p.Add(asm.Ja.Label(label)) }

// Return ends the program with a verdict.
func (p *Program) Return(verdict int32) { p.Add(asm.Mov.Imm(asm.R0, verdict), asm.Return()) }

// Include appends another program. Its labels get a suffix, so that both may have the same ones.
func (p *Program) Include(other *Program, suffix string) {
	for _, ins := range other.Instructions {
		if label := ins.Symbol(); label != "" {
			p.At(label + suffix)
			ins = ins.WithSymbol("")
		}
		if label := ins.Reference(); label != "" {
			ins = ins.WithReference(label + suffix)
		}
		p.Add(ins)
	}
}

// Field loads a 32-bit field of the context.
func (p *Program) Field(to asm.Register, offset int16) { p.Add(asm.LoadMem(to, Ctx, offset, asm.Word)) }

// Get loads from the stack.
func (p *Program) Get(to asm.Register, at int16, size asm.Size) {
	p.Add(asm.LoadMem(to, asm.RFP, at, size))
}

// Put stores to the stack.
func (p *Program) Put(at int16, from asm.Register, size asm.Size) {
	p.Add(asm.StoreMem(asm.RFP, at, from, size))
}

// GetBE is Get for a number in network byte order.
func (p *Program) GetBE(to asm.Register, at int16, size asm.Size) {
	p.Get(to, at, size)
	p.Add(asm.HostTo(asm.BE, to, size))
}

// PutBE is Put in network byte order. It changes from.
func (p *Program) PutBE(at int16, from asm.Register, size asm.Size) {
	p.Add(asm.HostTo(asm.BE, from, size))
	p.Put(at, from, size)
}

// Set stores a number to the stack. It changes only R0.
func (p *Program) Set(at int16, value int32, size asm.Size) {
	p.Add(asm.Mov.Imm(asm.R0, value))
	p.Put(at, asm.R0, size)
}

// pieces calls f for the largest aligned pieces of n bytes at two even offsets.
func pieces(a, b, n int16, f func(a, b int16, size asm.Size)) {
	for n > 0 {
		size := asm.Half
		if n >= 4 && a%4 == 0 && b%4 == 0 {
			size = asm.Word
		}
		f(a, b, size)
		step := int16(size.Sizeof())
		a, b, n = a+step, b+step, n-step
	}
}

// Move copies n bytes within the stack. All three numbers are even. It changes only R1.
func (p *Program) Move(to, from, n int16) { p.Copy(to, asm.RFP, from, n) }

// Copy is Move from the memory that base points to.
func (p *Program) Copy(to int16, base asm.Register, from, n int16) {
	pieces(to, from, n, func(to, from int16, size asm.Size) {
		p.Add(asm.LoadMem(asm.R1, base, from, size))
		p.Put(to, asm.R1, size)
	})
}

// Zero clears n bytes of the stack. Both numbers are even. It changes only R0.
func (p *Program) Zero(at, n int16) {
	pieces(at, 0, n, func(at, _ int16, size asm.Size) { p.Set(at, 0, size) })
}

// Equal jumps to fail unless n bytes of the stack equal those at an offset from base. It changes only R1 and R2.
func (p *Program) Equal(at int16, base asm.Register, offset, n int16, fail string) {
	pieces(at, offset, n, func(at, offset int16, size asm.Size) {
		p.Get(asm.R1, at, size)
		p.Add(asm.LoadMem(asm.R2, base, offset, size), asm.JNE.Reg(asm.R1, asm.R2, fail))
	})
}

// Expect jumps to fail unless the stack has these bytes, an even number of them. It changes only R1.
func (p *Program) Expect(at int16, want []byte, fail string) {
	for i := 0; i < len(want); i += 2 {
		p.Get(asm.R1, at+int16(i), asm.Half)
		p.Add(asm.JNE.Imm(asm.R1, int32(binary.NativeEndian.Uint16(want[i:])), fail))
	}
}

// Address loads the address of a stack offset.
func (p *Program) Address(to asm.Register, at int16) {
	p.Add(asm.Mov.Reg(to, asm.RFP), asm.Add.Imm(to, int32(at)))
}

// Read copies n bytes of the packet to the stack, or jumps to fail if it is too short.
func (p *Program) Read(offset int32, to, n int16, fail string) {
	p.Add(asm.Mov.Imm(asm.R2, offset))
	p.ReadAt(to, n, fail)
}

// ReadAt is Read with the offset in R2.
func (p *Program) ReadAt(to, n int16, fail string) {
	p.Address(asm.R3, to)
	p.Add(asm.Mov.Reg(asm.R1, Ctx), asm.Mov.Imm(asm.R4, int32(n)), asm.FnSkbLoadBytes.Call(), asm.JNE.Imm(asm.R0, 0, fail))
}

// Write copies n bytes of the stack to the start of the packet, or jumps to fail.
func (p *Program) Write(from, n int16, fail string) {
	p.Add(asm.Mov.Imm(asm.R2, 0))
	p.WriteAt(from, n, fail)
}

// WriteAt is Write to the offset in R2.
func (p *Program) WriteAt(from, n int16, fail string) {
	p.Address(asm.R3, from)
	p.Add(
		asm.Mov.Reg(asm.R1, Ctx), asm.Mov.Imm(asm.R4, int32(n)), asm.Mov.Imm(asm.R5, 0),
		asm.FnSkbStoreBytes.Call(), asm.JNE.Imm(asm.R0, 0, fail),
	)
}

// Lookup looks up a key that is on the stack, and jumps to fail if m lacks it. R0 points to the value.
func (p *Program) Lookup(m *ebpf.Map, key int16, fail string) {
	p.Address(asm.R2, key)
	p.Add(asm.LoadMapPtr(asm.R1, m.FD()), asm.FnMapLookupElem.Call(), asm.JEq.Imm(asm.R0, 0, fail))
}

// Fold adds the carries of a 32-bit internet checksum (RFC 1071). It changes only sum and spare.
func (p *Program) Fold(sum, spare asm.Register) {
	for range 2 {
		p.Add(asm.Mov.Reg32(spare, sum), asm.RSh.Imm(spare, 16), asm.And.Imm(sum, 0xffff), asm.Add.Reg(sum, spare))
	}
}

// Load loads the program into the kernel as a tc classifier.
func (p *Program) Load(name string) (*ebpf.Program, error) {
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: p.Instructions})
	if err != nil {
		return nil, fmt.Errorf("loading the BPF program %s, which needs Linux 5.15, CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN: %w", name, err)
	}
	return prog, nil
}

// Swap16 converts between host and network byte order.
func Swap16(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}
