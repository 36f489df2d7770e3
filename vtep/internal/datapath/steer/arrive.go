package steer

// The tc program overlayd_arrive of package tables begins with Divert, has Bulk in its middle and ends with Assign. Unlike the
// sk_lookup program, they see the payload.
//
//	// Divert: keep the frames of other VXLAN devices away from overlayd.
//	if (skb->tc_index == assigned)                       // by the program of an older process
//		return NEXT;
//	if (shared && udp_to_port(skb) && is_frame(skb) && !is_probe(skb) &&
//	    (!vnis[vni] || (vnis[vni].clash && !stations[vni, inner_source_mac]))) {
//		if (!first_fragment && is_local(daddr))
//			assign(kernel_socket);
//		return NEXT;
//	}
//
//	// Bulk, for a large TCP segment from a peer: tell the sk_lookup program.
//	s = sources[saddr, sport];                           // added if it is missing
//	if (s.bulk < now) {
//		s.ticks = now - s.bulk >= warm || now - s.own < recent ? 1 : s.ticks + 1;
//		s.bulk = now;
//		cache[saddr, sport].until = s.ticks >= drainTicks ? now + recent : 0;
//	}
//
//	// Assign, for what the fast path has not delivered: give it to a worker.
//	if (udp_to_port(skb) && is_local(daddr)) {
//		if (first_fragment || is_encrypted(skb)) {
//			s = sources[saddr, sport];
//			s.own = now, s.ticks = 0, cache[saddr, sport].until = 0;
//		}
//		if (!first_fragment) {                       // sk_lookup sees fragments after reassembly
//			if (skb->gso_size && !vxlan->reserved)
//				vxlan->reserved = 'o' << 16 | skb->gso_size;
//			assign(receivers[hash(saddr, sport)]);
//		}
//	}

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Further stack offsets for Divert and Assign.
const (
	ipAt      = -88
	udpAt     = -96
	vxlanAt   = -104
	frameAt   = -120 // the inner Ethernet header
	stationAt = -136 // a key of the stations, which begins with a key of Port.vnis
	tupleAt   = -176 // a struct bpf_sock_tuple
)

// Registers of Divert and Assign.
const (
	udpOffset = asm.R7
	fragment  = asm.R8 // not 0 for a first fragment
	socket    = asm.R9
)

const (
	sealedMark = 0x006f7673 // how an encrypted datagram begins: see package seal
	probeType  = 0x88b5     // the EtherType of a path probe that is shaped as a frame, with VNI 0
)

// The programs of an old and a new process run side by side for a while. The new one must not decapsulate a packet to
// which the old one has assigned a socket, because the receiver's TCP stack would use that socket. So such a packet
// gets this value in tc_index. All releases must agree on it.
const (
	skbTCIndex = 44 // in struct __sk_buff
	assigned   = 0x6f76
)

// Divert assembles the beginning of a tc program at the ingress of an uplink. It ends the program for the frames of
// other VXLAN devices, and gives them to the kernel's socket. It changes the stack and all registers but bpf.Ctx. stations has
// the registered stations, by the VNI in host byte order, the MAC address and two zero bytes.
func (p *Port) Divert(b *bpf.Program, stations *ebpf.Map) {
	b.Block(func(free string) { // also for a nil Port: the old process may have had one
		b.Field(asm.R1, skbTCIndex)
		b.Add(asm.JNE.Imm(asm.R1, assigned, free))
		b.Return(bpf.Next)
	})
	if p == nil {
		return
	}
	b.Block(func(ours string) {
		p.unlessShared(b, ours)
		p.parse(b, ours)
		p.checkForeign(b, stations, ours)
		b.Block(func(end string) {
			b.Add(asm.JNE.Imm(fragment, 0, end))
			b.Lookup(p.sockets, socketAt, end) // the kernel does not route a packet that has a socket
			b.Add(asm.Mov.Reg(asm.R1, asm.R0), asm.FnSkRelease.Call())
			p.findKernelSocket(b, end)
			assignAndMark(b)
		})
		b.Return(bpf.Next)
	})
}

// parse jumps to other unless the packet is UDP for the port. It sets udpOffset, fragment, the key at sourceAt, and the address of
// the key at socketAt.
func (p *Port) parse(b *bpf.Program, other string) {
	const (
		offset4, more4 = 0x1fff, 0x2000
		offset6        = 0xfff8
		fragmentLen    = 8
	)
	ip := int32(b.IPOffset())
	b.Field(asm.R1, bpf.SkbPktType)
	b.Field(asm.R2, bpf.SkbVLAN)
	b.Add(asm.JNE.Imm(asm.R1, unix.PACKET_HOST, other), asm.JNE.Imm(asm.R2, 0, other))
	b.Zero(sourceAt, keyLen)
	b.Zero(socketAt, keyLen)
	b.Block(func(udp string) {
		b.Block(func(notIPv4 string) {
			b.Field(asm.R1, bpf.SkbProtocol)
			b.Add(asm.JNE.Imm(asm.R1, int32(bpf.Swap16(header.EtherTypeIPv4)), notIPv4))
			b.Read(ip, ipAt, header.IPv4MinLen, other)
			b.Get(asm.R1, ipAt+9, asm.Byte)
			b.GetBE(fragment, ipAt+6, asm.Half)
			b.Get(udpOffset, ipAt, asm.Byte)
			b.Add(
				asm.JNE.Imm(asm.R1, unix.IPPROTO_UDP, other), asm.JSet.Imm(fragment, offset4, other), asm.And.Imm(fragment, more4),
				asm.And.Imm(udpOffset, 0xf), asm.LSh.Imm(udpOffset, 2), asm.Add.Imm(udpOffset, ip),
			)
			b.Move(sourceAt+addressLen-4, ipAt+12, 4)
			b.Move(socketAt+addressLen-4, ipAt+16, 4)
			b.Jump(udp)
		})
		b.Add(asm.JNE.Imm(asm.R1, int32(bpf.Swap16(header.EtherTypeIPv6)), other))
		b.Read(ip, ipAt, header.IPv6Len, other)
		b.Move(sourceAt, ipAt+8, addressLen)
		b.Move(socketAt, ipAt+24, addressLen)
		// A destination in ::/96 would find the sockets of an IPv4 address.
		b.Get(asm.R1, socketAt, asm.DWord)
		b.Get(asm.R2, socketAt+8, asm.Word)
		b.Add(asm.Or.Reg(asm.R1, asm.R2), asm.JEq.Imm(asm.R1, 0, other))
		b.Get(asm.R1, ipAt+6, asm.Byte)
		b.Add(
			asm.Mov.Imm(fragment, 0), asm.Mov.Imm(udpOffset, ip+header.IPv6Len),
			asm.JEq.Imm(asm.R1, unix.IPPROTO_UDP, udp), asm.JNE.Imm(asm.R1, unix.IPPROTO_FRAGMENT, other),
		)
		b.Read(ip+header.IPv6Len, ipAt, fragmentLen, other)
		b.Get(asm.R1, ipAt, asm.Byte)
		b.GetBE(asm.R2, ipAt+2, asm.Half)
		b.Add(
			asm.JNE.Imm(asm.R1, unix.IPPROTO_UDP, other), asm.JSet.Imm(asm.R2, offset6, other),
			asm.Mov.Imm(fragment, 1), asm.Add.Imm(udpOffset, fragmentLen),
		)
	})
	readAfterIP(b, 0, udpAt, header.UDPLen, other)
	b.GetBE(asm.R1, udpAt+2, asm.Half)
	b.Add(asm.JNE.Imm(asm.R1, int32(p.number), other))
	b.Move(sourceAt+addressLen, udpAt, 2)
}

// readAfterIP is bpf.Program.Read with an offset from the UDP header.
func readAfterIP(b *bpf.Program, offset int32, to, n int16, fail string) {
	b.Add(asm.Mov.Reg(asm.R2, udpOffset), asm.Add.Imm(asm.R2, offset))
	b.ReadAt(to, n, fail)
}

// checkForeign jumps to ours unless the datagram is a frame for another device. Malformed datagrams therefore reach
// overlayd, which counts them.
func (p *Port) checkForeign(b *bpf.Program, stations *ebpf.Map, ours string) {
	readAfterIP(b, header.UDPLen, vxlanAt, header.VXLANLen, ours)
	b.Get(asm.R1, vxlanAt, asm.Byte)
	b.Add(asm.And.Imm(asm.R1, int32(header.VXLANFlagVNI)), asm.JEq.Imm(asm.R1, 0, ours))
	readAfterIP(b, header.UDPLen+header.VXLANLen, frameAt, header.EthernetLen, ours)
	b.GetBE(asm.R1, vxlanAt+4, asm.Word)
	b.Add(asm.RSh.Imm(asm.R1, 8))
	b.Put(stationAt, asm.R1, asm.Word)
	b.Block(func(frame string) {
		b.GetBE(asm.R2, frameAt+12, asm.Half)
		b.Add(asm.JNE.Imm(asm.R1, 0, frame), asm.JEq.Imm(asm.R2, probeType, ours))
	})
	b.Block(func(foreign string) {
		b.Lookup(p.vnis, stationAt, foreign)
		b.Add(asm.LoadMem(asm.R1, asm.R0, 0, asm.Word), asm.JEq.Imm(asm.R1, 0, ours))
		b.Move(stationAt+4, frameAt+6, 6)
		b.Zero(stationAt+10, 2)
		b.Lookup(stations, stationAt, foreign)
		b.Jump(ours)
	})
}

// findKernelSocket puts the kernel's socket into R0. It asks with the unspecified source address, which the sk_lookup program passes on.
func (p *Port) findKernelSocket(b *bpf.Program, fail string) {
	const currentNamespace = -1
	tuple := func(size int16) { // source, destination, source port, destination port
		b.Zero(tupleAt, size)
		b.Move(tupleAt+size, socketAt+addressLen-size, size)
		b.Move(tupleAt+2*size, udpAt, 4)
		b.Add(asm.Mov.Imm(asm.R3, int32(2*size+4)))
	}
	b.Block(func(ask string) {
		b.Block(func(notIPv4 string) {
			b.Field(asm.R1, bpf.SkbProtocol)
			b.Add(asm.JNE.Imm(asm.R1, int32(bpf.Swap16(header.EtherTypeIPv4)), notIPv4))
			tuple(4)
			b.Jump(ask)
		})
		tuple(addressLen)
	})
	b.Address(asm.R2, tupleAt)
	b.Add(
		asm.Mov.Reg(asm.R1, bpf.Ctx), asm.Mov.Imm(asm.R4, currentNamespace), asm.Mov.Imm(asm.R5, 0),
		asm.FnSkLookupUdp.Call(), asm.JEq.Imm(asm.R0, 0, fail),
	)
}

func assignAndMark(b *bpf.Program) {
	assign(b)
	b.Add(asm.Mov.Imm(asm.R1, assigned), asm.StoreMem(bpf.Ctx, skbTCIndex, asm.R1, asm.Word))
}

// Bulk emits code that records a large unencrypted TCP segment from a source, so that GRO coalesces the following ones.
// source and port are the stack offsets of the 16-byte outer source address and the source port. key is 32 scratch
// bytes, 8-byte aligned. The code changes R0 to R5. The same program must end in Assign.
func (p *Port) Bulk(b *bpf.Program, source, port, key int16) {
	if p == nil {
		return
	}
	const entry, now, age = asm.R0, asm.R1, asm.R2
	nowAt := key + 24
	b.Add(asm.FnJiffies64.Call())
	b.Put(nowAt, asm.R0, asm.DWord)
	b.Move(key, source, addressLen)
	b.Move(key+addressLen, port, 2)
	b.Zero(key+addressLen+2, 2)
	b.Block(func(end string) {
		p.findSource(b, key, end)
		b.Get(now, nowAt, asm.DWord)
		ageOf := func(field int16) {
			b.Add(asm.LoadMem(asm.R3, entry, field, asm.DWord), asm.Mov.Reg(age, now), asm.Sub.Reg(age, asm.R3))
		}
		ageOf(sourceBulk)
		b.Add(asm.JSLE.Imm(age, 0, end), asm.Mov.Imm(asm.R4, 0))
		// The count starts again after a time in which the source had the receiver with UDP_GRO.
		b.Block(func(again string) {
			b.Add(asm.JSGE.Imm(age, jiffies(warm), again))
			ageOf(sourceOwn)
			b.Add(asm.JSLT.Imm(age, jiffies(recent), again), asm.LoadMem(asm.R4, entry, sourceTicks, asm.DWord))
		})
		b.Add(asm.Add.Imm(asm.R4, 1), asm.StoreMem(entry, sourceTicks, asm.R4, asm.DWord), asm.StoreMem(entry, sourceBulk, now, asm.DWord))
		b.Block(func(drained string) {
			b.Add(asm.Add.Imm(now, jiffies(recent)), asm.JGE.Imm(asm.R4, drainTicks, drained), asm.Mov.Imm(now, 0))
		})
		p.cache(b, key)
	})
}

// findSource makes R0 point to the value of a key in Port.sources, which it adds if needed.
func (p *Port) findSource(b *bpf.Program, key int16, fail string) {
	b.Block(func(found string) {
		b.Block(func(missing string) {
			b.Lookup(p.sources, key, missing)
			b.Jump(found)
		})
		b.Address(asm.R2, key)
		b.Add(
			asm.LoadMapPtr(asm.R1, p.sources.FD()), asm.LoadMapValue(asm.R3, p.settings.FD(), settingZeros),
			asm.Mov.Imm(asm.R4, unix.BPF_NOEXIST), asm.FnMapUpdateElem.Call(),
		)
		b.Lookup(p.sources, key, fail)
	})
}

// cache writes the slot of the key on the stack, with the time in R1. It changes R2, R3 and R5.
func (p *Port) cache(b *bpf.Program, key int16) {
	p.findSlot(b, asm.RFP, key, addressLen, key+addressLen)
	b.Add( // a reader never sees the tag with the time of another source
		asm.Mov.Imm(asm.R5, 0), asm.StoreMem(slot, slotUntil, asm.R5, asm.DWord),
		asm.StoreMem(slot, slotTag, tag, asm.DWord), asm.StoreMem(slot, slotUntil, asm.R1, asm.DWord),
	)
}

// Assign assembles the end of the program that Divert begins. It gives what is left to a receiver, whatever the sk_lookup program
// would choose. It changes the stack and all registers but bpf.Ctx. The packet must not be redirected afterwards.
func (p *Port) Assign(b *bpf.Program) {
	if p == nil {
		return
	}
	const now = udpOffset
	b.Block(func(end string) {
		p.parse(b, end)
		p.chooseReceiver(b)
		b.Lookup(p.sockets, socketAt, end)
		b.Add(asm.Mov.Reg(socket, asm.R0))
		b.Block(func(noted string) {
			b.Block(func(own string) {
				b.Add(asm.JNE.Imm(fragment, 0, own))
				readAfterIP(b, header.UDPLen, vxlanAt, 4, noted)
				b.GetBE(asm.R1, vxlanAt, asm.Word)
				b.Add(asm.JNE.Imm(asm.R1, sealedMark, noted))
			})
			b.Add(asm.FnJiffies64.Call(), asm.Mov.Reg(now, asm.R0))
			p.findSource(b, sourceAt, noted)
			b.Add(
				asm.StoreMem(asm.R0, sourceOwn, now, asm.DWord),
				asm.Mov.Imm(asm.R1, 0),
				asm.StoreMem(asm.R0, sourceTicks, asm.R1, asm.DWord),
			)
			p.findSlot(b, asm.RFP, sourceAt, addressLen, sourceAt+addressLen)
			b.Add(asm.LoadMem(asm.R1, slot, slotTag, asm.DWord), asm.JNE.Reg(asm.R1, tag, noted))
			b.Add(asm.Mov.Imm(asm.R1, 0), asm.StoreMem(slot, slotUntil, asm.R1, asm.DWord))
		})
		b.Block(func(whole string) {
			b.Add(asm.JEq.Imm(fragment, 0, whole), asm.Mov.Reg(asm.R1, socket), asm.FnSkRelease.Call())
			b.Jump(end)
		})
		noteSegmentSize(b)
		b.Add(asm.Mov.Reg(asm.R0, socket))
		assignAndMark(b)
	})
}

// noteSegmentSize writes the size into a coalesced packet whose reserved bytes are zero. See sizeMark.
func noteSegmentSize(b *bpf.Program) {
	b.Block(func(end string) {
		b.Field(asm.R1, bpf.SkbGSOSize)
		b.Add(asm.JEq.Imm(asm.R1, 0, end))
		readAfterIP(b, header.UDPLen, vxlanAt, 4, end)
		b.Expect(vxlanAt, []byte{header.VXLANFlagVNI, 0, 0, 0}, end)
		b.Field(asm.R1, bpf.SkbGSOSize)
		b.PutBE(vxlanAt+2, asm.R1, asm.Half)
		b.Set(vxlanAt, int32(bpf.Swap16(sizeMark)), asm.Half)
		b.Add(asm.Mov.Reg(asm.R2, udpOffset), asm.Add.Imm(asm.R2, header.UDPLen))
		b.WriteAt(vxlanAt, 4, end)
	})
}
