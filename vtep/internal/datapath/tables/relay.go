package tables

import (
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Packets cross between a sandbox and the host on the transit veth (link.Relay). During a restart the programs of two
// releases meet there, so these conventions must not change.
//
//   - An encapsulated packet has the index of the underlay device in its source MAC address, at deviceAt. Its destination
//     MAC address has the IPv4 next hop at nextHopAt, or zeros.
//   - A decapsulated packet has the index of the receiver's port as its mark, or that of the TAP with markTAP.
//   - A packet that the host end transmits normally has no mark, because a veth clears it. It comes back with markSplit
//     and is dropped unless it is a valid datagram. So the host's own packets, such as DHCP requests, reach no
//     container.
const (
	nextHopAt = 2
	deviceAt  = 8
	markTAP   = 1 << 30
	markSplit = 1 << 29
)

// deliver ends the program by sending a decapsulated packet to its receiver.
func (p *program) deliver() {
	p.Block(func(sandbox string) {
		p.unlessFlag(onHost, sandbox)
		p.load(asm.R1, netReg, networkDevice)
		p.redirect(asm.FnRedirect, redirectIngress)
	})
	p.Block(func(end string) {
		p.get(asm.R2, portAt)
		p.Block(func(tap string) {
			p.Add(asm.JEq.Imm(asm.R2, 0, tap))
			p.ifWatched(tap)
			p.Jump(end)
		})
		p.load(asm.R2, netReg, networkTAP)
		p.Add(asm.Or.Imm(asm.R2, markTAP))
	})
	p.Add(asm.StoreMem(ctx, bpf.SkbMark, asm.R2, asm.Word))
	p.load(asm.R1, netReg, networkDevice)
	p.redirect(asm.FnRedirectPeer, 0)
}

// downProgram runs on the sandbox end of the transit veth.
func (t *Tables) downProgram() *program {
	p := t.newProgram()
	p.Field(asm.R1, bpf.SkbMark)
	p.mark(0)
	p.Add(asm.JEq.Imm(asm.R1, 0, "back"), asm.JSet.Imm(asm.R1, markTAP, "tap"))
	p.redirect(asm.FnRedirectPeer, 0)
	p.At("tap")
	p.Add(asm.Xor.Imm(asm.R1, markTAP))
	p.redirect(asm.FnRedirect, redirectIngress)
	p.At("back")
	p.mark(markSplit)
	p.Field(asm.R1, bpf.SkbDevice)
	p.redirect(asm.FnRedirectPeer, 0)
	return p
}

// sendToNextHop is sendOut without the route lookup. The next hop is at scratchAt+4; if it is zero, the program jumps to none.
// The packet must have crossed a veth. Otherwise it still has its inner route, and the ARP request would follow that.
func (p *program) sendToNextHop(none string) {
	const size = 4 + 16 // struct bpf_redir_neigh: family and address
	p.get(asm.R2, scratchAt+4)
	p.Add(asm.JEq.Imm(asm.R2, 0, none))
	p.set(scratchAt, unix.AF_INET)
	p.Zero(scratchAt+8, size-8)
	p.mark(0)
	p.Address(asm.R2, scratchAt)
	p.Add(asm.Mov.Imm(asm.R3, size), asm.Mov.Imm(asm.R4, 0), asm.FnRedirectNeigh.Call(), asm.Return())
}

// uplinkProgram runs on the host end of the transit veth.
func (t *Tables) uplinkProgram() *program {
	p := t.newProgram()
	p.Field(asm.R2, bpf.SkbMark)
	p.Add(asm.JEq.Imm(asm.R2, markSplit, "split"))
	p.Read(0, keyAt, deviceAt+4, "drop")
	p.Move(scratchAt+4, keyAt+nextHopAt, 4)
	p.GetBE(asm.R1, keyAt+deviceAt, asm.Word)
	p.sendToNextHop("route")
	p.At("route")
	p.sendOut()
	p.At("drop")
	p.Return(bpf.Drop)
	p.At("split")
	p.Include(&t.arriveProgram(fromTransit).Program, " of a train")
	return p
}
