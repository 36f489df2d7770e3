package tables

// A bridge with a network policy is slower for all packets that pass it. So while it has one, the shortcut carries packets from port to
// port. It is a step of overlayd_port. An encrypted network has no other step: its program runs at the ports and at the TAP, and the
// TAP is the port of all remote stations.
//
//	to = stations[vni, dst_mac];
//	if (!to || !to->shortcut || to->port == skb->ifindex || !(encrypted ? alive : networks[vni]))
//		return NEXT;                                 // to the bridge
//	if (!parse(skb) || !is_plain(skb))
//		return NEXT;
//	from = stations[vni, src_mac];
//	if (!at_tap && (from->port != skb->ifindex || !(is_registered(src_mac, src_ip) || (from->router && may_forward(src_ip)))))
//		return NEXT;                                 // the guard rules decide; the workers have checked what the TAP delivers
//	if ((to->filtered || from->filtered) && !bypasses(skb))   // see flows.go
//		return NEXT;
//	return redirect(to->port);

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// LoadShortcut returns the program of an encrypted network, for the ingress of its ports or of its TAP. It cannot encapsulate.
func (t *Tables) LoadShortcut(vni addr.VNI, atTAP bool) (*ebpf.Program, error) {
	p := t.newProgram()
	p.readEthernet(vni, "next")
	p.findStation(dstAt, "next")
	p.shortcut(atTAP, func() { p.ifHeadless("next") }, "next")
	p.At("next")
	p.Return(bpf.Next)
	return p.Load(PortName)
}

// shortcut ends the program by sending the packet to the station in R0, or jumps to bridge. So does inService if the maps may be outdated.
func (p *program) shortcut(atTAP bool, inService func(), bridge string) {
	const flags = heldReg // of both stations
	p.load(flags, asm.R0, stationFlags)
	p.load(asm.R1, asm.R0, stationPort)
	p.put(portAt, asm.R1)
	p.Field(asm.R2, bpf.SkbDevice)
	p.Add(asm.JEq.Reg(asm.R1, asm.R2, bridge), asm.Mov.Reg(asm.R1, flags), asm.And.Imm(asm.R1, shortcut), asm.JEq.Imm(asm.R1, 0, bridge))
	p.readHeartbeat()
	inService()
	p.parse(header.EthernetLen, bridge)
	p.jumpIf(kindAt, asm.JNE, kindPlain, bridge)
	if !atTAP {
		p.checkPort(bridge)
		p.load(asm.R1, asm.R0, stationFlags)
		p.put(savedAt, asm.R1)
		p.Add(asm.Or.Reg(flags, asm.R1))
		p.Block(func(owns string) {
			p.checkRegistered(owns, bridge)
			p.get(asm.R1, savedAt)
			p.Add(asm.And.Imm(asm.R1, router), asm.JEq.Imm(asm.R1, 0, bridge))
			p.checkUnicast(bridge)
			p.checkPermit(owns, bridge)
		})
	}
	p.Add(asm.Mov.Reg(asm.R1, flags))
	p.checkFiltered(bridge)
	p.get(asm.R1, portAt)
	p.redirect(asm.FnRedirect, 0)
}
