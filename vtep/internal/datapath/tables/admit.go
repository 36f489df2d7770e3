package tables

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// The checks that both directions share. parse and findNetwork have run.

// checkKind jumps to fail with a packet that is not plain, unless the program is headless and the network allows it.
func (p *program) checkKind(fail string) {
	p.Block(func(end string) {
		p.jumpIf(kindAt, asm.JEq, kindPlain, end)
		p.ifAlive(fail)
		p.jumpIf(kindAt, asm.JNE, kindNested, end)
		p.unlessFlag(nested, fail)
	})
}

// findOwner leaves the owner of the address at ipAt in R0, or jumps to fail.
func (p *program) findOwner(fail string) {
	p.Move(addressKeyAt, vniAt, 4)
	p.Lookup(p.t.addresses.m, addressKeyAt, fail)
}

// checkOwner jumps to fail if the network is isolated and the source MAC address must not use the address at ipAt. The rules are
// those of dataplane/forward/isolate.go.
func (p *program) checkOwner(fail string) {
	p.Block(func(owns string) {
		p.unlessFlag(isolated, owns)
		p.Block(func(unregistered string) {
			p.findOwner(unregistered)
			p.Equal(srcAt, asm.R0, 0, 6, fail)
			p.Jump(owns)
		})
		p.unlessFlag(complete, fail) // the address may belong to a station without an entry
		p.Block(func(other string) {
			p.checkEUI64(other, fail)
			p.Jump(owns)
		})
		p.set(permitKeyAt, permitBits)
		p.Move(permitKeyAt+4, vniAt, 4)
		p.Move(permitKeyAt+8, srcAt, 6)
		p.get(asm.R1, sixAt)
		p.Put(permitKeyAt+14, asm.R1, asm.Half)
		p.Move(permitKeyAt+16, ipAt, 16)
		p.Lookup(p.t.permits.m, permitKeyAt, fail)
		p.load(asm.R1, asm.R0, 0)
		p.Add(asm.JEq.Imm(asm.R1, int32(permitAddress), owns))
		p.Zero(permitKeyAt+8, 6)
		p.Lookup(p.t.permits.m, permitKeyAt, owns)
		p.Jump(fail)
	})
}

// checkEUI64 jumps to other unless the address at ipAt is an EUI-64 link-local address (RFC 4291, appendix A). It jumps
// to fail if the embedded MAC address is not the frame's source.
func (p *program) checkEUI64(other, fail string) {
	p.Expect(ipAt, []byte{0xfe, 0x80, 0, 0, 0, 0, 0, 0}, other)
	p.Get(asm.R1, ipAt+11, asm.Byte)
	p.Get(asm.R2, ipAt+12, asm.Byte)
	p.Add(asm.JNE.Imm(asm.R1, 0xff, other), asm.JNE.Imm(asm.R2, 0xfe, other))
	for i, at := range []int16{8, 9, 10, 13, 14, 15} {
		p.Get(asm.R1, ipAt+at, asm.Byte)
		if i == 0 {
			p.Add(asm.JSet.Imm(asm.R1, 1, other), asm.Xor.Imm(asm.R1, 2))
		}
		p.Get(asm.R2, srcAt+int16(i), asm.Byte)
		p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
	}
}

// checkSize jumps to fail if the IP packet at offset, or a segment of it, is longer than R4. It sets framesAt and bytesAt.
func (p *program) checkSize(offset int16, fail string) {
	p.get(asm.R3, ipLenAt)
	p.Field(asm.R0, bpf.SkbGSOSize)
	p.Block(func(end string) {
		p.Block(func(super string) {
			p.Add(asm.JNE.Imm(asm.R0, 0, super), asm.JGT.Reg(asm.R3, asm.R4, fail), asm.Mov.Imm(asm.R2, 1), asm.Add.Imm(asm.R3, header.EthernetLen))
			p.Jump(end)
		})
		p.jumpIf(l4LenAt, asm.JEq, 0, fail)
		p.Block(func(end string) {
			p.jumpIf(protoAt, asm.JEq, int32(header.ProtoTCP), end)
			p.ifAlive(fail) // the workers send UDP superframes in trains, which more devices segment
		})
		p.get(asm.R5, l4OffAt)
		p.get(asm.R2, l4LenAt)
		p.Add(
			asm.Add.Reg(asm.R5, asm.R2), asm.Sub.Imm(asm.R5, int32(offset)), // the headers of a segment
			asm.Mov.Reg(asm.R2, asm.R5), asm.Add.Reg(asm.R2, asm.R0), asm.JGT.Reg(asm.R2, asm.R4, fail),
			asm.JLE.Reg(asm.R3, asm.R5, fail), asm.Sub.Reg(asm.R3, asm.R5), // the payload
			asm.Mov.Reg(asm.R2, asm.R3), asm.Add.Reg(asm.R2, asm.R0), asm.Sub.Imm(asm.R2, 1), asm.Div.Reg(asm.R2, asm.R0),
			asm.Add.Imm(asm.R5, header.EthernetLen), asm.Mul.Reg(asm.R5, asm.R2), asm.Add.Reg(asm.R3, asm.R5),
		)
	})
	p.put(framesAt, asm.R2)
	p.put(bytesAt, asm.R3)
}

// checkMSS jumps to fail if a SYN's MSS is too large for IP packets of R4 bytes. A headless program clamps it instead.
func (p *program) checkMSS(fail string) {
	least := func(field int16) {
		p.Block(func(end string) {
			p.load(asm.R1, netReg, field)
			p.Add(asm.JLE.Reg(asm.R4, asm.R1, end), asm.Mov.Reg(asm.R4, asm.R1))
		})
	}
	p.Block(func(end string) {
		p.jumpIf(mssAt, asm.JEq, 0, end)
		p.jumpIf(kindAt, asm.JEq, kindFragment, end)
		least(networkMTU)
		p.get(asm.R1, sixAt)
		p.Add(
			asm.Mul.Imm(asm.R1, header.IPv6Len-header.IPv4MinLen), asm.Add.Imm(asm.R1, header.IPv4MinLen+header.TCPMinLen),
			asm.JLE.Reg(asm.R4, asm.R1, fail), asm.Sub.Reg(asm.R4, asm.R1),
		)
		least(networkMSS)
		p.get(asm.R3, mssAt)
		p.Add(asm.JLE.Reg(asm.R3, asm.R4, end))
		p.ifAlive(fail)
		p.Add(asm.JEq.Imm(asm.R3, unknownMSS, end), asm.HostTo(asm.BE, asm.R3, asm.Half))
		p.PutBE(keyAt, asm.R4, asm.Half)
		p.get(asm.R2, l4OffAt)
		p.Add(asm.Mov.Reg(asm.R1, ctx), asm.Add.Imm(asm.R2, header.TCPChecksumOffset), asm.Mov.Imm(asm.R5, 2), asm.FnL4CsumReplace.Call())
		p.Add(asm.JNE.Imm(asm.R0, 0, fail))
		p.get(asm.R2, l4OffAt)
		p.Add(asm.Add.Imm(asm.R2, header.TCPMinLen+2))
		p.WriteAt(keyAt, 2, "lost")
	})
}
