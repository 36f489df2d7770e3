package fastpath

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Constants from include/uapi/linux/bpf.h: offsets in struct __sk_buff, return codes, and flags of bpf_skb_adjust_room
// and bpf_redirect.
const (
	skbLen, skbPktType, skbMark, skbProtocol, skbVLAN, skbDevice, skbGSOSize = 0, 4, 8, 16, 20, 40, 176

	tcxNext = -1 // TCX_NEXT: continue with the next program, then the stack
	tcxDrop = 2  // TCX_DROP

	pktHost = 0 // PACKET_HOST: for this host

	roomMAC      = 1 // BPF_ADJ_ROOM_MAC
	fixedGSO     = 1 << 0
	encapIPv4    = 1 << 1
	encapIPv6    = 1 << 2
	encapUDP     = 1 << 4
	keepChecksum = 1 << 5 // BPF_F_ADJ_ROOM_NO_CSUM_RESET
	encapEther   = 1 << 6
	decapIPv4    = 1 << 7
	decapIPv6    = 1 << 8
	decapUDP     = 1 << 10
	encapL2Bits  = 56 // where the length of the inner Ethernet header goes

	redirectIngress = 1 // BPF_F_INGRESS
	checksumDown    = 2 // BPF_CSUM_LEVEL_DEC
)

// Registers that keep their values across calls.
const (
	ctx     = asm.R6
	hash    = asm.R7
	gateReg = asm.R8 // the flow's gate
	entry   = asm.R9 // value of the pair's entry
)

// Stack offsets from the frame pointer. Every offset is naturally aligned.
const (
	keyAt    = -72  // LeaveKey or ArriveKey
	l3At     = -112 // IPv4 or IPv6 header
	l4At     = -136 // TCP or UDP header, and an option
	indexAt  = -152 // index of a map, or an outerAddr
	packetAt = -240 // up to 84 bytes of headers, after 2 bytes that align the IP header
	protoAt  = -248 // from here on 8 bytes each
	ipLenAt  = -256 // length of the packet by its IP header
	tosAt    = -264
	l4OffAt  = -272 // offset of the transport header
	hdrLenAt = -280 // length of the transport header
	mssAt    = -288 // MSS of a SYN; 0 = not a SYN
	framesAt = -296
	bytesAt  = -304
	flagsAt  = -312 // bpf_skb_adjust_room flags for decapsulation
	groAt    = -320 // index of the GRO device that the packet passes; 0 = none
	outerAt  = packetAt + 2

	outerIPAt = outerAt + header.EthernetLen
)

// noMSS exceeds every entry's MSS limit, so the SYN goes to userspace.
const noMSS = 1 << 16

// The TCP MSS option (RFC 9293, section 3.2). Every common stack puts it first.
const (
	mssOption    = 2
	mssOptionLen = 4
)

// program is a BPF program under construction. Jumps refer to labels.
type program struct {
	bpf.Program
	port uint16 // of VXLAN
}

// mix folds w into the hash, as mix does in Go. It uses R1, and w may be R0.
func (p *program) mix(w asm.Register) {
	p.Add(
		asm.Xor.Reg(hash, w),
		asm.LoadImm(asm.R1, int64(factor), asm.DWord),
		asm.Mul.Reg(hash, asm.R1),
		asm.Mov.Reg(asm.R1, hash),
		asm.RSh.Imm(asm.R1, 32),
		asm.Xor.Reg(hash, asm.R1),
	)
}

// factor is a variable, because the constant would overflow int64.
var factor = frame.HashFactor

// gate looks up the gate for the hash. The lookup cannot fail, but the verifier requires the jump to fail.
func (p *program) gate(m *ebpf.Map, fail string) {
	p.Add(
		asm.Mov.Reg32(asm.R1, hash),
		asm.RSh.Imm32(asm.R1, 4),
		asm.And.Imm32(asm.R1, gates-1),
	)
	p.Put(indexAt, asm.R1, asm.Word)
	p.Lookup(m, indexAt, fail)
	p.Add(asm.Mov.Reg(gateReg, asm.R0))
}

// open jumps to fail while the gate has packets on the slow path.
func (p *program) open(fail string) {
	p.Add(
		asm.LoadMem(asm.R1, gateReg, gateSlow, asm.DWord),
		asm.LoadMem(asm.R2, gateReg, gateDone, asm.DWord),
		asm.JNE.Reg(asm.R1, asm.R2, fail),
	)
}

// inner parses the frame whose IP header is at packet offset off and whose Ethernet header is at stack offset eth. It
// stores the results on the stack, with the source address at from. It jumps to other unless the packet is plain TCP,
// UDP or ICMP echo.
func (p *program) inner(off int32, eth, from int16, hashed bool, other string) {
	mix := func(at int16, size asm.Size) {
		if hashed {
			p.GetBE(asm.R0, at, size)
			p.mix(asm.R0)
		}
	}
	seed := func() { // with the protocol in R1
		p.Put(protoAt, asm.R1, asm.DWord)
		if hashed {
			p.Add(asm.Mov.Reg(hash, asm.R1), asm.Add.Imm(hash, 1))
		}
	}
	p.GetBE(asm.R1, eth+12, asm.Half)
	p.Add(asm.JEq.Imm(asm.R1, int32(header.EtherTypeIPv6), "ipv6"), asm.JNE.Imm(asm.R1, int32(header.EtherTypeIPv4), other))

	p.Read(off, l3At, header.IPv4MinLen, other)
	p.Get(asm.R1, l3At, asm.Byte)
	p.Add(asm.JNE.Imm(asm.R1, 0x45, other))
	p.GetBE(asm.R1, l3At+6, asm.Half)
	p.Add(asm.JSet.Imm(asm.R1, fragment4, other))
	p.Get(asm.R1, l3At+9, asm.Byte)
	seed()
	if hashed { // combine two loads, because the addresses are not 8-byte aligned
		p.GetBE(asm.R0, l3At+12, asm.Word)
		p.GetBE(asm.R1, l3At+16, asm.Word)
		p.Add(asm.LSh.Imm(asm.R0, 32), asm.Or.Reg(asm.R0, asm.R1))
		p.mix(asm.R0)
	}
	p.Move(from, l3At+12, 4)
	for i := int16(4); i < 16; i += 4 {
		p.Set(from+i, 0, asm.Word)
	}
	p.GetBE(asm.R1, l3At+2, asm.Half)
	p.Put(ipLenAt, asm.R1, asm.DWord)
	p.Get(asm.R1, l3At+1, asm.Byte)
	p.Put(tosAt, asm.R1, asm.DWord)
	p.Set(l4OffAt, off+header.IPv4MinLen, asm.DWord)
	p.Set(flagsAt, fixedGSO|decapIPv4, asm.DWord)
	p.Add(asm.Ja.Label("transport"))

	p.At("ipv6")
	p.Read(off, l3At, header.IPv6Len, other)
	p.GetBE(asm.R1, l3At, asm.Half)
	p.Add(asm.Mov.Reg(asm.R2, asm.R1), asm.RSh.Imm(asm.R2, 12), asm.JNE.Imm(asm.R2, 6, other))
	p.Add(asm.RSh.Imm(asm.R1, 4), asm.And.Imm(asm.R1, 0xff))
	p.Put(tosAt, asm.R1, asm.DWord)
	p.Get(asm.R1, l3At+6, asm.Byte)
	seed()
	for i := int16(8); i < header.IPv6Len; i += 8 {
		mix(l3At+i, asm.DWord)
	}
	p.Move(from, l3At+8, 16)
	p.GetBE(asm.R1, l3At+4, asm.Half)
	p.Add(asm.Add.Imm(asm.R1, header.IPv6Len))
	p.Put(ipLenAt, asm.R1, asm.DWord)
	p.Set(l4OffAt, off+header.IPv6Len, asm.DWord)
	p.Set(flagsAt, fixedGSO|decapIPv6, asm.DWord)

	p.At("transport")
	p.Set(mssAt, 0, asm.DWord)
	p.Get(asm.R1, protoAt, asm.DWord)
	p.Get(asm.R2, l4OffAt, asm.DWord) // ReadAt takes the offset in R2
	p.Add(
		asm.JEq.Imm(asm.R1, int32(header.ProtoTCP), "tcp"),
		asm.JEq.Imm(asm.R1, int32(header.ProtoUDP), "udp"),
		asm.JEq.Imm(asm.R1, int32(header.ProtoICMP), "icmp"),
		asm.JNE.Imm(asm.R1, int32(header.ProtoICMPv6), other),
	)
	p.ReadAt(l4At, 2, other)
	p.Get(asm.R1, l4At, asm.Byte)
	p.Add(
		asm.JEq.Imm(asm.R1, int32(header.ICMPv6Echo), "echo"),
		asm.JEq.Imm(asm.R1, int32(header.ICMPv6EchoReply), "echo"),
		asm.Ja.Label(other),
	)
	p.At("icmp")
	p.ReadAt(l4At, 2, other)
	p.Get(asm.R1, l4At, asm.Byte)
	p.Add(
		asm.JEq.Imm(asm.R1, int32(header.ICMPEcho), "echo"),
		asm.JNE.Imm(asm.R1, int32(header.ICMPEchoReply), other),
	)
	p.At("echo")
	p.Set(hdrLenAt, 0, asm.DWord)
	p.Add(asm.Ja.Label("looked"))

	p.At("udp")
	p.ReadAt(l4At, header.UDPLen, other)
	p.GetBE(asm.R1, l4At+2, asm.Half)
	for _, port := range []uint16{p.port, dhcp4, dhcp6} {
		p.Add(asm.JEq.Imm(asm.R1, int32(port), other))
	}
	mix(l4At, asm.Word)
	p.Set(hdrLenAt, header.UDPLen, asm.DWord)
	p.Add(asm.Ja.Label("looked"))

	p.At("tcp")
	p.ReadAt(l4At, header.TCPMinLen, other)
	mix(l4At, asm.Word)
	p.Get(asm.R1, l4At+12, asm.Byte)
	p.Add(asm.RSh.Imm(asm.R1, 4), asm.LSh.Imm(asm.R1, 2))
	p.Add(asm.JLT.Imm(asm.R1, header.TCPMinLen, other))
	p.Put(hdrLenAt, asm.R1, asm.DWord)
	p.Get(asm.R1, l4At+13, asm.Byte)
	p.Add(asm.And.Imm(asm.R1, int32(header.TCPSyn)), asm.JEq.Imm(asm.R1, 0, "looked"))
	// A SYN is eligible if its first option is a small enough MSS. The options are not on the stack yet.
	p.Set(mssAt, noMSS, asm.DWord)
	p.Get(asm.R1, hdrLenAt, asm.DWord)
	p.Add(asm.JLT.Imm(asm.R1, header.TCPMinLen+mssOptionLen, "looked"))
	p.Get(asm.R2, l4OffAt, asm.DWord)
	p.Add(asm.Add.Imm(asm.R2, header.TCPMinLen))
	p.ReadAt(l4At+header.TCPMinLen, mssOptionLen, "looked")
	p.GetBE(asm.R1, l4At+header.TCPMinLen, asm.Half)
	p.Add(asm.JNE.Imm(asm.R1, mssOption<<8|mssOptionLen, "looked"))
	p.GetBE(asm.R1, l4At+header.TCPMinLen+2, asm.Half)
	p.Put(mssAt, asm.R1, asm.DWord)
	p.At("looked")
}

// fits jumps to fail if a packet, segment or MSS exceeds the entry's limits. If limited is set, it also checks the
// total length of a superframe. It computes the frame and byte counts. off is the offset of the IP header.
func (p *program) fits(off int32, limited bool, fail string) {
	p.Get(asm.R1, mssAt, asm.DWord)
	p.Add(
		asm.LoadMem(asm.R2, entry, valueMSS, asm.Word),
		asm.JGT.Reg(asm.R1, asm.R2, fail),
		asm.LoadMem(asm.R4, entry, valueMaxIP, asm.Word),
		asm.LoadMem(asm.R1, ctx, skbGSOSize, asm.Word),
		asm.JNE.Imm(asm.R1, 0, "super"),
	)
	p.Get(asm.R3, ipLenAt, asm.DWord)
	p.Add(asm.JGT.Reg(asm.R3, asm.R4, fail), asm.Add.Imm(asm.R3, header.EthernetLen))
	p.Set(framesAt, 1, asm.DWord)
	p.Put(bytesAt, asm.R3, asm.DWord)
	p.Add(asm.Ja.Label("fits"))

	// Only superframes of TCP are forwarded whole. R1 has the payload of each segment.
	p.At("super")
	p.Get(asm.R2, protoAt, asm.DWord)
	p.Add(asm.JNE.Imm(asm.R2, int32(header.ProtoTCP), fail))
	p.Get(asm.R5, l4OffAt, asm.DWord)
	p.Get(asm.R2, hdrLenAt, asm.DWord)
	p.Add(
		asm.Add.Reg(asm.R5, asm.R2),
		asm.Sub.Imm(asm.R5, off), // headers of IP and TCP
		asm.Mov.Reg(asm.R2, asm.R5),
		asm.Add.Reg(asm.R2, asm.R1),
		asm.JGT.Reg(asm.R2, asm.R4, fail),
	)
	p.Get(asm.R3, ipLenAt, asm.DWord)
	if limited {
		p.Add(
			asm.LoadMem(asm.R2, entry, valueMaxSuper, asm.Word),
			asm.Mov.Reg(asm.R4, asm.R3),
			asm.Add.Imm(asm.R4, header.EthernetLen),
			asm.JGT.Reg(asm.R4, asm.R2, fail),
		)
	}
	p.Add(
		asm.JLE.Reg(asm.R3, asm.R5, fail),
		asm.Sub.Reg(asm.R3, asm.R5), // payload
		asm.Mov.Reg(asm.R2, asm.R3),
		asm.Add.Reg(asm.R2, asm.R1),
		asm.Sub.Imm(asm.R2, 1),
		asm.Div.Reg(asm.R2, asm.R1), // segments
		asm.Add.Imm(asm.R5, header.EthernetLen),
		asm.Mul.Reg(asm.R5, asm.R2),
		asm.Add.Reg(asm.R5, asm.R3),
	)
	p.Put(framesAt, asm.R2, asm.DWord)
	p.Put(bytesAt, asm.R5, asm.DWord)
	p.At("fits")
}

// counter loads a pointer to the entry's counter for this core into R0. Cores beyond the map's size share counters.
func (p *program) counter(m *ebpf.Map, fail string) {
	p.Add(
		asm.FnGetSmpProcessorId.Call(),
		asm.And.Imm(asm.R0, int32(m.MaxEntries()/maxSlots-1)),
		asm.Mul.Imm(asm.R0, maxSlots),
		asm.LoadMem(asm.R1, entry, valueSlot, asm.Word),
		asm.Add.Reg(asm.R1, asm.R0),
	)
	p.Put(indexAt, asm.R1, asm.Word)
	p.Lookup(m, indexAt, fail)
}

// count adds to the counters of the entry.
func (p *program) count(m *ebpf.Map) {
	p.counter(m, "counted")
	p.Get(asm.R1, framesAt, asm.DWord)
	p.Get(asm.R2, bytesAt, asm.DWord)
	p.Add(asm.AddAtomic.Mem(asm.R0, asm.R1, asm.DWord, counterFrames), asm.AddAtomic.Mem(asm.R0, asm.R2, asm.DWord, counterBytes))
	p.At("counted")
}

// dropLost emits the label "lost", which counts and drops a packet that was modified but cannot be forwarded.
func (p *program) dropLost(counters *ebpf.Map) {
	p.At("lost")
	p.counter(counters, "gone")
	p.Get(asm.R1, framesAt, asm.DWord)
	p.Add(asm.AddAtomic.Mem(asm.R0, asm.R1, asm.DWord, counterLost))
	p.At("gone")
	p.Add(asm.Mov.Imm(asm.R0, tcxDrop), asm.Return())
}
