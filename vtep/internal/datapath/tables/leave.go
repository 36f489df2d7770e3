package tables

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Outlet holds the per-network parameters of the encapsulation programs.
type Outlet struct {
	VNI   addr.VNI
	Relay int  // index of the transit veth in the sandbox; 0 = the TAP is on the host
	NoUSO bool // the kernel segments UDP superframes before the TAP
}

// LoadLeave returns the program for the egress of a TAP.
func (t *Tables) LoadLeave(o Outlet) (*ebpf.Program, error) { return t.leaveProgram(o).Load(LeaveName) }

// LoadPort returns the program for the ingress of all ports of a sandbox.
func (t *Tables) LoadPort(o Outlet) (*ebpf.Program, error) { return t.portProgram(o).Load(PortName) }

func (t *Tables) leaveProgram(o Outlet) *program {
	p := t.newProgram()
	p.readEthernet(o.VNI, "next")
	p.parse(header.EthernetLen, "next")
	p.hashFlow()
	p.findGate(t.leaveGates.m, "next")
	p.readHeartbeat()
	p.findNetwork("slow")
	p.findPeer("slow")
	p.Block(func(end string) {
		p.unlessFlag(isolated, end)
		p.checkSender("slow")
	})
	p.admitAndWrap(o.VNI, "slow")
	if o.Relay == 0 {
		p.load(asm.R1, heldReg, peerDevice)
		p.sendOut()
	} else {
		p.Add(asm.Mov.Imm(asm.R1, int32(o.Relay)))
		p.redirect(asm.FnRedirect, 0)
	}
	p.dropLost(countLostOut)

	p.At("slow")
	p.Add(asm.Mov.Imm(asm.R3, 1))
	if o.NoUSO {
		p.Block(func(end string) {
			p.jumpIf(protoAt, asm.JNE, int32(header.ProtoUDP), end)
			p.Field(asm.R1, bpf.SkbGSOSegs)
			p.Add(asm.JEq.Imm(asm.R1, 0, end), asm.Mov.Reg(asm.R3, asm.R1))
		})
	}
	p.countSlow()
	p.At("next")
	p.Return(bpf.Next)
	return p
}

// portProgram does not count at the gates, because the packets that it passes reach leaveProgram next. It runs before
// the port's guard rules, so it checks the sender itself.
func (t *Tables) portProgram(o Outlet) *program {
	p := t.newProgram()
	p.readEthernet(o.VNI, "next")
	p.Get(asm.R1, dstAt, asm.Byte)
	p.Add(asm.JSet.Imm(asm.R1, 1, "multicast"))
	p.findPeer("next") // first, so that traffic within the host costs little
	p.readHeartbeat()
	p.findNetwork("next")
	p.checkPort("next")
	p.parse(header.EthernetLen, "next")
	p.hashFlow()
	p.findGate(t.leaveGates.m, "next")
	p.admitAndWrap(o.VNI, "next")
	p.mark(0)
	p.Add(asm.Mov.Imm(asm.R1, int32(o.Relay)))
	p.redirect(asm.FnRedirectPeer, 0)

	p.At("multicast")
	p.answer("next")
	p.dropLost(countLostOut)
	p.At("next")
	p.Return(bpf.Next)
	return p
}

// readEthernet reads the Ethernet header of an untagged frame.
func (p *program) readEthernet(vni addr.VNI, fail string) {
	p.Field(asm.R1, bpf.SkbVLAN)
	p.Add(asm.JNE.Imm(asm.R1, 0, fail))
	p.Read(0, ethAt, header.EthernetLen, fail)
	p.set(vniAt, int32(vni))
}

// findPeer sets peerAt, or jumps to fail unless the destination is a station on another host.
func (p *program) findPeer(fail string) {
	p.findStation(dstAt, fail)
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

// checkPort is checkSender for a station at the port that the packet came from.
func (p *program) checkPort(fail string) {
	p.checkSender(fail)
	p.load(asm.R1, asm.R0, stationPort)
	p.Field(asm.R2, bpf.SkbDevice)
	p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
}

// admitAndWrap runs the remaining checks, then encapsulates and counts the packet. It leaves the peer's entry in
// heldReg.
func (p *program) admitAndWrap(vni addr.VNI, fail string) {
	p.checkKind(fail)
	p.checkGate(fail)
	p.checkWellFormed(header.EthernetLen, fail)
	p.checkUnicast(fail)
	p.checkOwner(fail)
	p.Lookup(p.t.peers.m, peerAt, fail)
	p.Add(asm.Mov.Reg(heldReg, asm.R0))
	p.checkLease(peerFilter, func() { p.Zero(leaseSourceAt, 16) }, fail)
	p.Block(func(end string) {
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Field(asm.R2, bpf.SkbLen)
		p.Add(asm.JEq.Imm(asm.R1, 0, end), asm.JGT.Imm(asm.R2, maxWrapped-int32(over6.encap()), fail))
		p.ifHeadless(end)
		p.load(asm.R1, heldReg, peerNoGSO)
		p.Add(asm.JNE.Imm(asm.R1, 0, fail))
	})
	p.load(asm.R4, heldReg, peerMaxIP)
	p.checkSize(header.EthernetLen, fail)
	p.load(asm.R4, heldReg, peerMaxIP)
	p.checkMSS(fail)
	p.Block(func(end string) {
		p.Block(func(ipv6 string) {
			p.Add(asm.LoadMem(asm.R1, heldReg, peerSix, asm.Half), asm.JNE.Imm(asm.R1, 0, ipv6))
			p.wrap(over4, vni, fail)
			p.Jump(end)
		})
		p.wrap(over6, vni, fail)
	})
	p.countForwarded(countOut)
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

// wrap adds the outer headers. It jumps to fail if the packet cannot grow.
func (p *program) wrap(f family, vni addr.VNI, fail string) {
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

// sendOut ends the program by redirecting the packet to the device whose index is in R1. The kernel looks up the route.
func (p *program) sendOut() {
	p.mark(0) // a mark would affect the route lookup
	p.Add(asm.Mov.Imm(asm.R3, 0), asm.Mov.Imm(asm.R4, 0))
	p.redirect(asm.FnRedirectNeigh, 0)
}
