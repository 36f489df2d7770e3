package tables

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/vtep/internal/bpf"
)

// Packets cross between a sandbox and the host on the transit veth (link.Relay). During a restart the programs of two
// releases meet there, so these conventions must not change.
//
//   - An encapsulated packet has the index of the underlay device in its source MAC address, at deviceAt.
//   - A decapsulated packet has the index of the receiver's port as its mark, or that of the TAP with markTAP.
//   - A packet that the host end transmits normally has no mark, because a veth clears it. It comes back with markSplit
//     and is dropped unless it is a valid datagram. So the host's own packets, such as DHCP requests, reach no
//     container.
const (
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

// uplinkProgram runs on the host end of the transit veth.
func (t *Tables) uplinkProgram() *program {
	p := t.newProgram()
	p.Field(asm.R2, bpf.SkbMark)
	p.Add(asm.JEq.Imm(asm.R2, markSplit, "split"))
	p.Read(deviceAt, keyAt, 4, "drop")
	p.GetBE(asm.R1, keyAt, asm.Word)
	p.sendOut()
	p.At("drop")
	p.Return(bpf.Drop)
	p.At("split")
	p.Include(&t.arriveProgram(true).Program, " of a train")
	return p
}
