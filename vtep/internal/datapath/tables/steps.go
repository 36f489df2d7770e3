package tables

// The steps that several programs share, in five parts: sending, parsing, checks, state, and single instructions. A step that takes a
// label jumps there if the packet fails it. Other checks jump to the label of a reason (reasons.go). layout.go has the maps, the
// registers and the stack.
//
//	admit_outgoing(skb):
//		return kind_allowed() && well_formed() && owns(src_mac, src_ip) && has_lease() &&
//		       fits(peer->max_ip) && (!skb->gso_size || !alive || !peer->no_gso) && mss_ok() && !gate_closed();
//
//	encapsulate(skb, peer):
//		if (adjust_room(skb, overhead, ENCAP_UDP | ENCAP_ETH | FIXED_GSO))   // a GSO packet stays whole
//			return false;
//		outer = peer->header;
//		outer.vni = vni, outer.ecn = inner.ecn, outer.sport = peer->ports[flow_hash % 16];
//		set_lengths_and_ipv4_checksum(outer);
//		store(skb, outer);
//		count(skb);
//		return true;

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Sending.

// readEthernet reads the Ethernet header and sets vniAt. It then jumps to fail if the frame has a VLAN tag.
func (p *program) readEthernet(vni addr.VNI, fail string) {
	p.set(vniAt, int32(vni))
	p.Read(0, ethAt, header.EthernetLen, fail)
	p.Field(asm.R1, bpf.SkbVLAN)
	p.Add(asm.JNE.Imm(asm.R1, 0, fail))
}

// findPeer sets peerAt, or jumps to fail unless the destination is a station on another host.
func (p *program) findPeer(fail string) {
	p.findStation(dstAt, fail)
	p.checkRemote(fail)
}

// checkRemote is findPeer for the station in R0.
func (p *program) checkRemote(fail string) {
	p.load(asm.R1, asm.R0, stationPeer)
	p.Add(asm.JEq.Imm(asm.R1, local, fail))
	p.put(peerAt, asm.R1)
}

// checkSender jumps to fail unless the source is a station of this host that may send to others. R0 is its entry.
func (p *program) checkSender(fail string) {
	p.findStation(srcAt, fail)
	p.load(asm.R1, asm.R0, stationPeer)
	p.load(asm.R2, asm.R0, stationFlags)
	p.Add(asm.JNE.Imm(asm.R1, local, fail), asm.JSet.Imm(asm.R2, sharedGateway, fail))
}

// admitOutgoing runs the checks that follow those of the two stations. It leaves the peer's entry in heldReg.
func (p *program) admitOutgoing() {
	p.checkKind()
	p.checkWellFormed(header.EthernetLen, p.slow(slowpath.Malformed))
	p.checkUnicast(p.slow(slowpath.Source))
	p.checkOwner(p.slow(slowpath.Source))
	p.Lookup(p.t.peers.m, peerAt, p.slow(slowpath.Peer))
	p.Add(asm.Mov.Reg(heldReg, asm.R0))
	p.checkLease(peerFilter, func() { p.Zero(leaseSourceAt, 16) }, p.slow(slowpath.Firewall))
	p.load(asm.R4, heldReg, peerMaxIP)
	p.checkSize(header.EthernetLen, p.slow(slowpath.Oversized))
	p.Block(func(end string) {
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Field(asm.R2, bpf.SkbLen)
		p.Add(asm.JEq.Imm(asm.R1, 0, end), asm.JGT.Imm(asm.R2, maxWrapped-int32(over6.encap()), p.slow(slowpath.Oversized)))
		p.ifHeadless(end)
		p.load(asm.R1, heldReg, peerNoGSO)
		p.Add(asm.JNE.Imm(asm.R1, 0, p.slow(slowpath.NoTunnelOffload)))
	})
	p.load(asm.R4, heldReg, peerMaxIP)
	p.checkMSS(p.slow(slowpath.MSS))
	p.checkGate(p.slow(slowpath.Ordering))
}

// encapsulate adds the outer headers and counts the packet. It jumps to fail if the packet cannot grow.
func (p *program) encapsulate(vni addr.VNI, fail string) {
	p.Block(func(end string) {
		p.Block(func(ipv6 string) {
			p.Add(asm.LoadMem(asm.R1, heldReg, peerSix, asm.Half), asm.JNE.Imm(asm.R1, 0, ipv6))
			p.encapsulateIn(over4, vni, fail)
			p.Jump(end)
		})
		p.encapsulateIn(over6, vni, fail)
	})
	p.countForwarded(countOut)
}

func (p *program) encapsulateIn(f family, vni addr.VNI, fail string) {
	udp := outerIPAt + f.ipLen
	p.makeRoom(f, fail)
	p.Copy(outerAt, heldReg, peerHeader, f.encap())
	p.Block(func(end string) { // without the daemon, only the kernel follows route changes
		p.ifAlive(end)
		p.Zero(outerAt+nextHopAt, 4)
	})
	p.Move(outerAt+f.encap(), ethAt, header.EthernetLen)
	p.Add(asm.Mov.Imm(asm.R1, int32(vni<<8)))
	p.PutBE(udp+header.UDPLen+4, asm.R1, asm.Word)

	p.get(asm.R2, ecnAt) // RFC 6040, section 4.1
	p.get(asm.R3, ipLenAt)
	p.Add(asm.Add.Imm(asm.R3, int32(f.encap()-f.ipLen)), asm.Mov.Reg(asm.R4, asm.R3))
	p.PutBE(udp+4, asm.R4, asm.Half)
	if f.six {
		p.Add(asm.LSh.Imm(asm.R2, 4))
		p.Put(outerIPAt+1, asm.R2, asm.Byte)
		p.PutBE(outerIPAt+4, asm.R3, asm.Half)
	} else {
		p.Put(outerIPAt+1, asm.R2, asm.Byte)
		p.load(asm.R1, heldReg, peerSum)
		p.Add(asm.Add.Imm(asm.R3, header.IPv4MinLen), asm.Add.Reg(asm.R1, asm.R2), asm.Add.Reg(asm.R1, asm.R3))
		p.Fold(asm.R1, asm.R2)
		p.Add(asm.Xor.Imm(asm.R1, 0xffff))
		p.PutBE(outerIPAt+10, asm.R1, asm.Half)
		p.PutBE(outerIPAt+2, asm.R3, asm.Half)
	}
	p.get(asm.R1, hashAt)
	p.Add(
		asm.And.Imm(asm.R1, sourcePorts-1), asm.LSh.Imm(asm.R1, 1),
		asm.Mov.Reg(asm.R2, heldReg), asm.Add.Reg(asm.R2, asm.R1), asm.LoadMem(asm.R1, asm.R2, peerPorts, asm.Half),
	)
	p.Put(udp, asm.R1, asm.Half)
	p.Write(outerAt, f.encap()+header.EthernetLen, "lost")
}

// makeRoom makes room for the outer headers, or jumps to fail with the packet unchanged.
//
// The kernel marks a packet as encapsulated only once, so it refuses those of a container's own tunnel. The workers take them.
// A headless program adds plain bytes instead, which is enough for a packet that needs no segmentation.
func (p *program) makeRoom(f family, fail string) {
	flags, other := int64(encapIPv4), f.other()
	if f.six {
		flags = encapIPv6
	}
	p.Block(func(end string) {
		p.Block(func(refused string) {
			p.adjustRoom(f.encap(), flags|fixedGSO|encapUDP|encapEther|header.EthernetLen<<encapL2Shift, refused)
			p.Jump(end)
		})
		p.ifAlive(fail)
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Add(asm.JNE.Imm(asm.R1, 0, fail))
		p.Block(func(mixed string) {
			p.jumpIf(sixAt, asm.JNE, int32(flagIf(f.six, 1)), mixed)
			p.adjustRoom(f.encap(), 0, fail)
			p.Jump(end)
		})
		p.adjustRoom(other.encap(), 0, fail)
		p.changeProtocol(f.etherType, "lost")
	})
}

// sendOut ends the program by redirecting the packet to the device whose index is in R1. The kernel looks up the route.
func (p *program) sendOut() {
	p.mark(0) // a mark would affect the route lookup
	p.Add(asm.Mov.Imm(asm.R3, 0), asm.Mov.Imm(asm.R4, 0))
	p.redirect(asm.FnRedirectNeigh, 0)
}

// Parsing.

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

// Checks of both directions. parse and findNetwork have run.

// checkKind refuses a packet that is not plain, unless the program is headless and the network allows it.
func (p *program) checkKind() {
	p.Block(func(end string) {
		p.jumpIf(kindAt, asm.JEq, kindPlain, end)
		p.Block(func(headless string) {
			p.ifHeadless(headless)
			p.jumpIf(kindAt, asm.JEq, kindFragment, p.slow(slowpath.Fragment))
			p.Jump(p.slow(slowpath.Protocol))
		})
		p.jumpIf(kindAt, asm.JNE, kindNested, end)
		p.unlessFlag(nested, p.slow(slowpath.Protocol))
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
		p.checkRegistered(owns, fail)
		p.unlessFlag(complete, fail) // the address may belong to a station without an entry
		p.Block(func(other string) {
			p.checkEUI64(other, fail)
			p.Jump(owns)
		})
		p.checkPermit(owns, fail)
	})
}

// checkRegistered jumps to owns if the address at ipAt is registered for the source MAC address, and to fail if it is for another.
func (p *program) checkRegistered(owns, fail string) {
	p.Block(func(unregistered string) {
		p.findOwner(unregistered)
		p.Equal(srcAt, asm.R0, 0, 6, fail)
		p.Jump(owns)
	})
}

// takePermitKey fills permitKeyAt for the address at ipAt, except for the MAC address.
func (p *program) takePermitKey() {
	p.set(permitKeyAt, permitBits)
	p.Move(permitKeyAt+4, vniAt, 4)
	p.get(asm.R1, sixAt)
	p.Put(permitKeyAt+14, asm.R1, asm.Half)
	p.Move(permitKeyAt+16, ipAt, 16)
}

// checkPermit jumps to owns if a permit of the source MAC address covers the address at ipAt, and otherwise to fail.
func (p *program) checkPermit(owns, fail string) {
	p.takePermitKey()
	p.Move(permitKeyAt+8, srcAt, 6)
	p.Lookup(p.t.permits.m, permitKeyAt, fail)
	p.load(asm.R1, asm.R0, 0)
	p.Add(asm.JEq.Imm(asm.R1, int32(permitAddress), owns))
	p.Zero(permitKeyAt+8, 6)
	p.Lookup(p.t.permits.m, permitKeyAt, owns)
	p.Jump(fail)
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
			p.Add(
				asm.JNE.Imm(asm.R0, 0, super),
				asm.JGT.Reg(asm.R3, asm.R4, fail),
				asm.Mov.Imm(asm.R2, 1),
				asm.Add.Imm(asm.R3, header.EthernetLen),
			)
			p.Jump(end)
		})
		p.jumpIf(l4LenAt, asm.JEq, 0, p.slow(slowpath.Protocol))
		p.Block(func(end string) {
			p.jumpIf(protoAt, asm.JEq, int32(header.ProtoTCP), end)
			p.ifAlive(p.slow(slowpath.UDPGSO)) // the workers send UDP GSO packets as batches of datagrams, which more devices segment
		})
		p.get(asm.R5, l4OffAt)
		p.get(asm.R2, l4LenAt)
		p.Add(
			asm.Add.Reg(asm.R5, asm.R2), asm.Sub.Imm(asm.R5, int32(offset)), // the headers of a segment
			asm.Mov.Reg(asm.R2, asm.R5), asm.Add.Reg(asm.R2, asm.R0), asm.JGT.Reg(asm.R2, asm.R4, fail),
			asm.JLE.Reg(asm.R3, asm.R5, p.slow(slowpath.Malformed)), asm.Sub.Reg(asm.R3, asm.R5), // the payload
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

// checkLease jumps to fail if the packet has to pass the host's firewall. heldReg is an entry with the peer's Filter at the
// offset filter. source fills leaseSourceAt.
//
//	if the peer has no Filter, or the program is headless and the Filter is not Strict: go on
//	if the network is exempt: go on
//	if there is no lease: fail
//	if the lease is due or metered, and the daemon runs: fail
func (p *program) checkLease(filter int16, source func(), fail string) {
	p.Block(func(end string) {
		p.load(asm.R2, heldReg, filter)
		p.Add(asm.JEq.Imm(asm.R2, 0, end))
		p.Block(func(needed string) {
			p.Add(asm.JSet.Imm(asm.R2, int32(Strict), needed))
			p.ifHeadless(end)
		})
		p.Move(scratchAt, vniAt, 4)
		p.Move(scratchAt+4, peerAt, 4)
		p.Block(func(needed string) { // a leaseKey begins with a memberKey
			p.Lookup(p.t.exempt.m, scratchAt, needed)
			p.Jump(end)
		})
		source()
		p.Lookup(p.t.leases.entries.m, scratchAt, fail)
		p.ifHeadless(end)
		p.load(asm.R1, asm.R0, 0)
		p.Add(asm.JNE.Imm(asm.R1, int32(leaseValid), fail))
	})
}

// State: the heartbeat, lookups, ordering gates and counters.

// readHeartbeat sets headlessAt and tickAt.
func (p *program) readHeartbeat() {
	p.Add(
		asm.FnKtimeGetCoarseNs.Call(),
		asm.LoadMapValue(asm.R1, p.t.state.m.FD(), stateExpires), asm.LoadMem(asm.R1, asm.R1, 0, asm.DWord),
		asm.Sub.Reg(asm.R1, asm.R0), asm.RSh.Imm(asm.R1, 63), // the sign
		asm.RSh.Imm(asm.R0, tickShift),
	)
	p.put(headlessAt, asm.R1)
	p.put(tickAt, asm.R0)
}

// ifWatched jumps while the daemon runs and a capture is open. It changes only R1.
func (p *program) ifWatched(label string) {
	p.Block(func(end string) {
		p.ifHeadless(end)
		p.Add(
			asm.LoadMapValue(asm.R1, p.t.state.m.FD(), stateWatchers),
			asm.LoadMem(asm.R1, asm.R1, 0, asm.DWord),
			asm.JNE.Imm(asm.R1, 0, label),
		)
	})
}

// findNetwork looks up the network whose VNI is at vniAt. It jumps to fail if there is none, or if its anchor is gone.
func (p *program) findNetwork(fail string) {
	p.Lookup(p.t.anchors, vniAt, fail)
	p.Lookup(p.t.networks.m, vniAt, fail)
	p.Add(asm.Mov.Reg(netReg, asm.R0))
}

// findStation leaves the entry of the MAC address at mac in R0, or jumps to fail.
func (p *program) findStation(mac int16, fail string) {
	p.Move(stationKeyAt+4, mac, 6)
	p.Set(stationKeyAt+10, 0, asm.Half)
	p.Lookup(p.t.stations.m, stationKeyAt, fail)
}

// findGate leaves the gate of hashAt in gateReg. It never jumps to fail, but the verifier does not know that.
func (p *program) findGate(m *ebpf.Map, fail string) {
	p.get(asm.R1, hashAt)
	p.Add(asm.RSh.Imm(asm.R1, gateShift), asm.And.Imm(asm.R1, gateCount-1))
	p.put(keyAt, asm.R1)
	p.Lookup(m, keyAt, fail)
	p.Add(asm.Mov.Reg(gateReg, asm.R0))
}

// checkGate jumps to fail while the workers have packets of the flow. It is the last check, because a busy flow that fails
// another one keeps its gate closed, which would hide that reason.
func (p *program) checkGate(fail string) {
	p.Block(func(end string) {
		p.ifHeadless(end)
		p.Add(
			asm.LoadMem(asm.R1, gateReg, gateSlow, asm.DWord), asm.LoadMem(asm.R2, gateReg, gateDone, asm.DWord),
			asm.Sub.Reg(asm.R1, asm.R2), asm.JSGT.Imm(asm.R1, 0, fail),
		)
	})
}

// countSlow adds R3 to the gate, for a plain packet that goes to the workers.
func (p *program) countSlow() {
	p.Block(func(end string) {
		p.ifHeadless(end)
		p.jumpIf(kindAt, asm.JNE, kindPlain, end)
		p.Add(asm.AddAtomic.Mem(gateReg, asm.R3, asm.DWord, gateSlow))
	})
}

// count adds framesAt and bytesAt to a counter of the entry of m whose key is on the stack.
func (p *program) count(m *ebpf.Map, key, counter int16) {
	p.Block(func(end string) {
		p.Lookup(m, key, end)
		for i, at := range []int16{framesAt, bytesAt} { // each core has its own, so they need no atomic operations
			field := counter + 8*int16(i)
			p.get(asm.R1, at)
			p.Add(
				asm.LoadMem(asm.R2, asm.R0, field, asm.DWord),
				asm.Add.Reg(asm.R2, asm.R1),
				asm.StoreMem(asm.R0, field, asm.R2, asm.DWord),
			)
		}
	})
}

// countForwarded counts a packet for its network and its peer.
func (p *program) countForwarded(counter int16) {
	p.count(p.t.networkCounts, vniAt, counter)
	p.count(p.t.peerCounts, peerAt, counter)
}

// dropLost emits the label "lost", which counts and drops a packet that was modified but cannot be forwarded.
func (p *program) dropLost(counter int16) {
	p.At("lost")
	p.count(p.t.networkCounts, vniAt, counter)
	p.Return(bpf.Drop)
}

// Single instructions and helper calls.

// program assembles the parts that the programs share.
type program struct {
	bpf.Program
	t         *Tables
	uncounted string // if set, the program counts no reasons, and slow returns this label
}

func (t *Tables) newProgram() *program {
	p := &program{t: t}
	p.Add(asm.Mov.Reg(ctx, asm.R1))
	return p
}

func (p *program) get(to asm.Register, at int16)   { p.Get(to, at, asm.Word) }
func (p *program) put(at int16, from asm.Register) { p.Put(at, from, asm.Word) }
func (p *program) set(at int16, value int32)       { p.Set(at, value, asm.Word) }

// load loads a 32-bit field of a map's value.
func (p *program) load(to, value asm.Register, field int16) {
	p.Add(asm.LoadMem(to, value, field, asm.Word))
}

// jumpIf compares a variable with a value, and jumps if op holds. It changes only R1.
func (p *program) jumpIf(at int16, op asm.JumpOp, value int32, label string) {
	p.get(asm.R1, at)
	p.Add(op.Imm(asm.R1, value, label))
}

// ifHeadless and ifAlive jump by the result of readHeartbeat.
func (p *program) ifHeadless(label string) { p.jumpIf(headlessAt, asm.JNE, 0, label) }
func (p *program) ifAlive(label string)    { p.jumpIf(headlessAt, asm.JEq, 0, label) }

// ifFlag jumps if the network has a flag, and unlessFlag if it has not. They change only R1.
func (p *program) ifFlag(flag int32, label string) {
	p.load(asm.R1, netReg, networkFlags)
	p.Add(asm.JSet.Imm(asm.R1, flag, label))
}

func (p *program) unlessFlag(flag int32, label string) {
	p.load(asm.R1, netReg, networkFlags)
	p.Add(asm.And.Imm(asm.R1, flag), asm.JEq.Imm(asm.R1, 0, label))
}

// adjustRoom makes the packet longer or shorter behind its Ethernet header, or jumps to fail with the packet unchanged.
func (p *program) adjustRoom(by int16, flags int64, fail string) {
	p.Add(
		asm.Mov.Reg(asm.R1, ctx), asm.Mov.Imm(asm.R2, int32(by)), asm.Mov.Imm(asm.R3, roomMAC), asm.LoadImm(asm.R4, flags, asm.DWord),
		asm.FnSkbAdjustRoom.Call(), asm.JNE.Imm(asm.R0, 0, fail),
	)
}

// changeProtocol sets the packet's protocol to the other IP version, or jumps to fail with the packet unchanged. The bytes behind
// the Ethernet header grow or shrink by the difference of the IP headers.
func (p *program) changeProtocol(etherType uint16, fail string) {
	p.Add(
		asm.Mov.Reg(asm.R1, ctx), asm.Mov.Imm(asm.R2, int32(bpf.Swap16(etherType))), asm.Mov.Imm(asm.R3, 0),
		asm.FnSkbChangeProto.Call(), asm.JNE.Imm(asm.R0, 0, fail),
	)
}

// redirect ends the program with a helper that sends the packet to the device whose index is in R1.
func (p *program) redirect(helper asm.BuiltinFunc, flags int32) {
	p.Add(asm.Mov.Imm(asm.R2, flags), helper.Call(), asm.Return())
}

// mark sets the packet's mark. It changes only R2.
func (p *program) mark(value int32) {
	p.Add(asm.Mov.Imm(asm.R2, value), asm.StoreMem(ctx, bpf.SkbMark, asm.R2, asm.Word))
}

// checkIPv4Sum jumps to fail unless the checksum of the IPv4 header at ip is right.
func (p *program) checkIPv4Sum(ip int16, fail string) {
	p.Add(asm.Mov.Imm(asm.R1, 0))
	for i := int16(0); i < header.IPv4MinLen; i += 2 {
		p.Get(asm.R2, ip+i, asm.Half)
		p.Add(asm.Add.Reg(asm.R1, asm.R2))
	}
	p.Fold(asm.R1, asm.R2)
	p.Add(asm.JNE.Imm(asm.R1, 0xffff, fail))
}
