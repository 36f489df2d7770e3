package tables

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Kinds of packets, at kindAt.
const (
	kindPlain    = iota
	kindFragment // headless programs forward these, and the next kind
	kindOther    // another protocol, or an ICMP error
	kindNested   // VXLAN: the same, if the network allows it
)

const (
	fragmentBits4 = 0x3fff // more fragments, and the offset
	offsetBits4   = 0x1fff

	unknownMSS   = 1 << 16 // the SYN's first option is not the MSS, unlike in all common stacks
	mssOption    = 2<<8 | mssOptionLen
	mssOptionLen = 4
)

// hashFactor is a variable, because the constant does not fit an int64.
var hashFactor = frame.HashFactor

// mix is frame.Mix of heldReg and R0.
func (p *program) mix() {
	p.Add(
		asm.Xor.Reg(heldReg, asm.R0),
		asm.LoadImm(asm.R1, int64(hashFactor), asm.DWord),
		asm.Mul.Reg(heldReg, asm.R1),
		asm.Mov.Reg(asm.R1, heldReg),
		asm.RSh.Imm(asm.R1, 32),
		asm.Xor.Reg(heldReg, asm.R1),
	)
}

// parse reads the IP packet at offset, whose Ethernet header is at ethAt, and sets the variables that describe it. It
// jumps to fail for packets that the fast path never forwards. plainHash must classify the same packets as plain.
func (p *program) parse(offset int16, fail string) {
	for _, at := range []int16{kindAt, l4LenAt, mssAt} {
		p.set(at, 0)
	}
	p.Zero(l3At+header.IPv4MinLen, header.IPv6Len-header.IPv4MinLen+header.TCPMinLen) // the verifier wants it set on all paths
	p.Block(func(end string) {
		p.Block(func(transport string) {
			p.Block(func(ipv6 string) {
				p.GetBE(asm.R1, ethAt+12, asm.Half)
				p.Add(asm.JEq.Imm(asm.R1, int32(header.EtherTypeIPv6), ipv6), asm.JNE.Imm(asm.R1, int32(header.EtherTypeIPv4), fail))
				p.parseIPv4(offset, end, fail)
				p.Jump(transport)
			})
			p.parseIPv6(offset, end, fail)
		})
		p.parseTransport(end, fail)
	})
}

// parseIPv4 jumps to done with a fragment that has no transport header.
func (p *program) parseIPv4(offset int16, done, fail string) {
	p.Read(int32(offset), l3At, header.IPv4MinLen, fail)
	p.Get(asm.R1, l3At, asm.Byte)
	p.Add(asm.JNE.Imm(asm.R1, 0x45, fail))
	p.set(sixAt, 0)
	p.set(l4OffAt, int32(offset+header.IPv4MinLen))
	p.Get(asm.R1, l3At+9, asm.Byte)
	p.put(protoAt, asm.R1)
	p.GetBE(asm.R1, l3At+2, asm.Half)
	p.put(ipLenAt, asm.R1)
	p.Get(asm.R1, l3At+1, asm.Byte)
	p.Add(asm.And.Imm(asm.R1, int32(header.ECNMask)))
	p.put(ecnAt, asm.R1)
	p.takeIPv4(l3At + 12)
	p.Block(func(whole string) {
		p.GetBE(asm.R1, l3At+6, asm.Half)
		p.Add(asm.And.Imm(asm.R1, fragmentBits4), asm.JEq.Imm(asm.R1, 0, whole), asm.And.Imm(asm.R1, offsetBits4))
		p.fragment(done, fail)
	})
}

func (p *program) parseIPv6(offset int16, done, fail string) {
	p.Read(int32(offset), l3At, header.IPv6Len, fail)
	p.GetBE(asm.R1, l3At, asm.Half)
	p.Add(asm.Mov.Reg(asm.R2, asm.R1), asm.RSh.Imm(asm.R2, 12), asm.JNE.Imm(asm.R2, 6, fail))
	p.Add(asm.RSh.Imm(asm.R1, 4), asm.And.Imm(asm.R1, int32(header.ECNMask)))
	p.put(ecnAt, asm.R1)
	p.set(sixAt, 1)
	p.set(l4OffAt, int32(offset+header.IPv6Len))
	p.GetBE(asm.R1, l3At+4, asm.Half)
	p.Add(asm.Add.Imm(asm.R1, header.IPv6Len))
	p.put(ipLenAt, asm.R1)
	p.Move(ipAt, l3At+8, 16)
	p.Get(asm.R1, l3At+6, asm.Byte)
	p.put(protoAt, asm.R1)
	p.Block(func(whole string) {
		p.Add(asm.JNE.Imm(asm.R1, int32(header.ProtoFragment), whole))
		p.Read(int32(offset+header.IPv6Len), l4At, header.IPv6ExtMinLen, fail)
		p.set(l4OffAt, int32(offset+header.IPv6Len+header.IPv6ExtMinLen))
		p.Get(asm.R1, l4At, asm.Byte)
		p.put(protoAt, asm.R1)
		p.GetBE(asm.R1, l4At+2, asm.Half)
		p.Add(asm.RSh.Imm(asm.R1, 3))
		p.fragment(done, fail)
	})
	p.get(asm.R1, protoAt) // an extension header could hide DHCP or neighbour discovery
	for _, proto := range []uint8{header.ProtoHopByHop, header.ProtoRouting, header.ProtoFragment, header.ProtoAH, header.ProtoDestOpts} {
		p.Add(asm.JEq.Imm(asm.R1, int32(proto), fail))
	}
}

// fragment handles a fragment whose offset is in R1, in units of 8 bytes. It jumps to later unless that is the first one.
func (p *program) fragment(later, fail string) {
	p.set(kindAt, kindFragment)
	p.Block(func(first string) {
		p.Add(asm.JEq.Imm(asm.R1, 0, first), asm.JNE.Imm(asm.R1, 1, later))
		p.jumpIf(protoAt, asm.JEq, int32(header.ProtoTCP), fail) // it would overwrite the flags (RFC 1858)
		p.Jump(later)
	})
}

// takeIPv4 copies an IPv4 address to ipAt.
func (p *program) takeIPv4(from int16) {
	p.Zero(ipAt, 10)
	p.Set(ipAt+10, 0xffff, asm.Half)
	p.Move(ipAt+12, from, 4)
}

func (p *program) parseTransport(done, fail string) {
	read := func(n int16) {
		p.get(asm.R2, l4OffAt)
		p.ReadAt(l4At, n, fail)
	}
	only := func(proto uint8, body func()) {
		p.Block(func(end string) {
			p.jumpIf(protoAt, asm.JNE, int32(proto), end)
			body()
		})
	}
	only(header.ProtoTCP, func() {
		read(header.TCPMinLen)
		p.parseTCP(done, fail)
	})
	only(header.ProtoUDP, func() {
		read(header.UDPLen)
		p.set(l4LenAt, header.UDPLen)
		p.GetBE(asm.R1, l4At+2, asm.Half)
		p.Add(
			asm.JEq.Imm(asm.R1, int32(header.DHCPClientPort), fail), asm.JEq.Imm(asm.R1, int32(header.DHCPv6ClientPort), fail),
			asm.JNE.Imm(asm.R1, int32(p.t.cfg.Port), done),
		)
		p.set(kindAt, kindNested)
		p.Jump(done)
	})
	echo := func(request, reply uint8) {
		read(icmpLen)
		p.Get(asm.R1, l4At, asm.Byte)
		p.Add(asm.JEq.Imm(asm.R1, int32(request), done), asm.JEq.Imm(asm.R1, int32(reply), done))
	}
	only(header.ProtoICMP, func() { echo(header.ICMPEcho, header.ICMPEchoReply) })
	only(header.ProtoICMPv6, func() {
		echo(header.ICMPv6Echo, header.ICMPv6EchoReply)
		p.Add(asm.JGT.Imm(asm.R1, int32(header.ICMPv6Echo), fail)) // informational, perhaps neighbour discovery
	})
	p.set(kindAt, kindOther)
}

const icmpLen = 8

func (p *program) parseTCP(done, fail string) {
	p.Get(asm.R1, l4At+12, asm.Byte)
	p.Add(asm.RSh.Imm(asm.R1, 4), asm.LSh.Imm(asm.R1, 2), asm.JLT.Imm(asm.R1, header.TCPMinLen, fail))
	p.put(l4LenAt, asm.R1)
	p.Get(asm.R2, l4At+13, asm.Byte)
	p.Add(asm.And.Imm(asm.R2, int32(header.TCPSyn)), asm.JEq.Imm(asm.R2, 0, done))
	p.set(mssAt, unknownMSS)
	p.Add(asm.JLT.Imm(asm.R1, header.TCPMinLen+mssOptionLen, done))
	p.get(asm.R2, l4OffAt)
	p.Add(asm.Add.Imm(asm.R2, header.TCPMinLen))
	p.ReadAt(l4At+header.TCPMinLen, mssOptionLen, done)
	p.GetBE(asm.R1, l4At+header.TCPMinLen, asm.Half)
	p.Add(asm.JNE.Imm(asm.R1, mssOption, done))
	p.GetBE(asm.R1, l4At+header.TCPMinLen+2, asm.Half)
	p.put(mssAt, asm.R1)
	p.Jump(done)
}

// hashFlow leaves frame.Parsed.FlowHash of a plain packet at hashAt. All fragments of a packet get the same hash.
func (p *program) hashFlow() {
	p.get(heldReg, protoAt)
	p.Add(asm.Add.Imm(heldReg, 1))
	p.Block(func(end string) {
		p.Block(func(ipv6 string) {
			p.jumpIf(sixAt, asm.JNE, 0, ipv6)
			p.GetBE(asm.R0, l3At+12, asm.Word)
			p.GetBE(asm.R1, l3At+16, asm.Word)
			p.Add(asm.LSh.Imm(asm.R0, 32), asm.Or.Reg(asm.R0, asm.R1))
			p.mix()
			p.Jump(end)
		})
		for i := int16(8); i < header.IPv6Len; i += 8 {
			p.GetBE(asm.R0, l3At+i, asm.DWord)
			p.mix()
		}
	})
	p.Block(func(end string) {
		p.jumpIf(l4LenAt, asm.JEq, 0, end)
		p.jumpIf(kindAt, asm.JEq, kindFragment, end)
		p.GetBE(asm.R0, l4At, asm.Word)
		p.mix()
	})
	p.put(hashAt, heldReg)
}

// checkWellFormed jumps to fail if the parsed packet at offset has a wrong length or header checksum.
func (p *program) checkWellFormed(offset int16, fail string) {
	p.Field(asm.R2, bpf.SkbLen)
	p.get(asm.R1, ipLenAt)
	p.Add(asm.Add.Imm(asm.R1, int32(offset)), asm.JNE.Reg(asm.R1, asm.R2, fail))
	p.get(asm.R1, l4OffAt)
	p.get(asm.R3, l4LenAt)
	p.Add(asm.Sub.Reg(asm.R2, asm.R1), asm.JGT.Reg(asm.R3, asm.R2, fail))
	p.Block(func(end string) {
		p.jumpIf(protoAt, asm.JNE, int32(header.ProtoUDP), end)
		p.jumpIf(kindAt, asm.JNE, kindPlain, end)
		p.GetBE(asm.R1, l4At+4, asm.Half)
		p.Add(asm.JLT.Imm(asm.R1, header.UDPLen, fail), asm.JGT.Reg(asm.R1, asm.R2, fail))
	})
	p.Block(func(end string) {
		p.jumpIf(sixAt, asm.JNE, 0, end)
		p.checkIPv4Sum(l3At, fail)
	})
}

// checkUnicast jumps to fail unless the source MAC address and the address at ipAt are valid unicast sources.
func (p *program) checkUnicast(fail string) {
	p.Get(asm.R1, srcAt, asm.Byte)
	p.Add(asm.JSet.Imm(asm.R1, 1, fail))
	p.Get(asm.R1, srcAt, asm.Word)
	p.Get(asm.R2, srcAt+4, asm.Half)
	p.Add(asm.Or.Reg(asm.R1, asm.R2), asm.JEq.Imm(asm.R1, 0, fail))
	p.Block(func(end string) {
		p.Block(func(ipv6 string) {
			p.jumpIf(sixAt, asm.JNE, 0, ipv6)
			p.Get(asm.R1, ipAt+12, asm.Byte)
			p.Add(asm.JEq.Imm(asm.R1, 0, fail), asm.JEq.Imm(asm.R1, 127, fail), asm.JGE.Imm(asm.R1, 224, fail))
			p.Jump(end)
		})
		p.Get(asm.R1, ipAt, asm.Byte) // ::/8 has the unspecified, the loopback and the mapped addresses
		p.Add(asm.JEq.Imm(asm.R1, 0, fail), asm.JEq.Imm(asm.R1, 0xff, fail))
	})
}
