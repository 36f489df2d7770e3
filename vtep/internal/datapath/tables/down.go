package tables

// The program overlayd_down runs at the ingress of the transit veth in the bridge namespace. layout.go explains the marks.
//
//	mark = skb->mark, skb->mark = 0;
//	if (!mark) {                                         // a datagram that the veth has cut from a UDP GSO batch
//		skb->mark = SPLIT;
//		return redirect_peer(skb->ifindex);          // back to overlayd_uplink
//	}
//	return mark & TAP ? redirect(mark & ~TAP, INGRESS) : redirect_peer(mark);

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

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
