package tables

// The program overlayd_uplink runs at the ingress of the transit veth on the host. layout.go explains what the MAC addresses and the
// mark carry.
//
//	if (skb->mark == SPLIT)
//		return overlayd_arrive(skb);                 // but drop what that would pass on
//	device = src_mac[2:6], next_hop = dst_mac[2:6];
//	skb->mark = 0;
//	return redirect_neigh(device, next_hop);             // without a next hop, the kernel looks up the route

import (
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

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
