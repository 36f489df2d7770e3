package tables

// The flow cache lets most TCP segments of a container with a network policy bypass the bridge. It decides nothing: only a segment that the
// bridge has accepted makes an entry, and a segment without one passes the bridge. conntrack still sees what it needs to keep a
// connection: the handshake, the end, and a segment every few seconds.
//
//	remember(skb):                                       // at the policy port, behind the bridge
//		if (!is_tcp(skb) || fin || rst || !stations[vni, src_mac].filtered)
//			return;
//		if (syn)
//			flows[key] = {now, HANDSHAKE};
//		else if (!flows[key] || age(flows[key]) >= 2 * REFRESH)
//			flows[key] = {now, WOKEN};
//		else if (age(flows[key]) >= REFRESH)
//			flows[key] = {now, JOINED};
//
//	bypasses(skb):
//		flow = flows[key];
//		if (!is_tcp(skb) || syn || rst || !flow || age(flow) >= (outgoing ? REFRESH : 2 * REFRESH))
//			return false;
//		if (flow->state == HANDSHAKE)
//			return flow->state = OPEN, false;
//		if (!fin && flow->state == WOKEN)
//			return flow->state = JOINED, false;          // conntrack takes unanswered keepalives for a dead peer
//		if (!fin)
//			return true;
//		if (flow->state == OPEN)
//			return flow->state = CLOSING, true;          // conntrack learns of the end from the second FIN
//		if (flow->state != CLOSING)
//			delete(flows[key]);                          // this may be the first FIN, so conntrack has to see its ACK
//		return false;

import (
	"unsafe"

	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	maxFlows = 1 << 14
	// refreshTicks is the age from which outgoing segments pass the bridge again. Incoming ones wait twice as long, so that an
	// acknowledgement refreshes the entry before they are reordered.
	refreshTicks = 8
)

// flowKey has the local end first. It includes the MAC addresses, so that the next owner of an IP address inherits nothing.
type flowKey struct {
	VNI, Six uint32
	IPs      [2][16]byte // IPv4 is padded with trailing zeros
	MACs     [2]addr.MAC
	Ports    [2][2]byte
}

type flow struct{ Tick, State uint32 }

// States of a flow.
const (
	flowHandshake = iota
	flowOpen
	flowClosing
	flowJoined // the entry is younger than the connection
	flowWoken  // the same, and one segment has followed a silence
)

const (
	flowIPsAt   = flowKeyAt + int16(unsafe.Offsetof(flowKey{}.IPs))
	flowMACsAt  = flowKeyAt + int16(unsafe.Offsetof(flowKey{}.MACs))
	flowPortsAt = flowKeyAt + int16(unsafe.Offsetof(flowKey{}.Ports))
	flowTick    = int16(unsafe.Offsetof(flow{}.Tick))
	flowState   = int16(unsafe.Offsetof(flow{}.State))
)

// takeFlow sets the key of a TCP segment, or jumps to fail with any other packet and with a segment that has one of the flags.
func (p *program) takeFlow(outgoing bool, flags uint8, fail string) {
	p.jumpIf(kindAt, asm.JNE, kindPlain, fail)
	p.jumpIf(protoAt, asm.JNE, int32(header.ProtoTCP), fail)
	p.ifTCPFlag(flags, fail)
	take := func(to, stride, source, destination, size int16) {
		if !outgoing {
			source, destination = destination, source
		}
		p.Move(to, source, size)
		p.Move(to+stride, destination, size)
	}
	p.Move(flowKeyAt, vniAt, 4)
	p.Move(flowKeyAt+4, sixAt, 4)
	take(flowMACsAt, 6, srcAt, dstAt, 6)
	take(flowPortsAt, 2, l4At, l4At+2, 2)
	p.Block(func(end string) {
		p.Block(func(ipv6 string) {
			p.jumpIf(sixAt, asm.JNE, 0, ipv6)
			p.Zero(flowIPsAt, 32)
			take(flowIPsAt, 16, l3At+12, l3At+16, 4)
			p.Jump(end)
		})
		take(flowIPsAt, 16, l3At+8, l3At+24, 16)
	})
}

func (p *program) ifTCPFlag(flags uint8, label string) {
	p.Get(asm.R1, l4At+13, asm.Byte)
	p.Add(asm.JSet.Imm(asm.R1, int32(flags), label))
}

// findFlow leaves the entry in R0, or jumps to fail if there is none that is younger than ticks.
func (p *program) findFlow(ticks int32, fail string) {
	p.Lookup(p.t.flows, flowKeyAt, fail)
	p.get(asm.R1, tickAt)
	p.load(asm.R2, asm.R0, flowTick)
	p.Add(asm.Sub.Reg32(asm.R1, asm.R2), asm.JGE.Imm(asm.R1, ticks, fail))
}

// remember notes an outgoing segment that the bridge has accepted.
func (p *program) remember() {
	p.Block(func(end string) {
		p.takeFlow(true, header.TCPFin|header.TCPRst, end)
		p.set(keyAt+flowState, flowHandshake)
		p.Block(func(write string) {
			p.ifTCPFlag(header.TCPSyn, write)
			p.set(keyAt+flowState, flowWoken)
			p.findFlow(2*refreshTicks, write)
			p.set(keyAt+flowState, flowJoined)
			p.findFlow(refreshTicks, write)
			p.Jump(end)
		})
		p.findStation(srcAt, end)
		p.load(asm.R1, asm.R0, stationFlags)
		p.Add(asm.And.Imm(asm.R1, filtered), asm.JEq.Imm(asm.R1, 0, end))
		p.Move(keyAt+flowTick, tickAt, 4)
		p.Address(asm.R2, flowKeyAt)
		p.Address(asm.R3, keyAt)
		p.Add(asm.LoadMapPtr(asm.R1, p.t.flows.FD()), asm.Mov.Imm(asm.R4, 0), asm.FnMapUpdateElem.Call()) // a failure only costs speed
	})
}

// checkFlow jumps to bridge unless the packet may bypass that.
func (p *program) checkFlow(outgoing bool, bridge string) {
	p.takeFlow(outgoing, header.TCPSyn|header.TCPRst, bridge)
	p.findFlow(refreshTicks*int32(2-flagIf(outgoing, 1)), bridge)
	p.load(asm.R2, asm.R0, flowState)
	p.Block(func(end string) {
		advance := func(from, to int64, next string) {
			p.Block(func(other string) {
				p.Add(asm.JNE.Imm(asm.R2, int32(from), other), asm.StoreImm(asm.R0, flowState, to, asm.Word))
				p.Jump(next)
			})
		}
		advance(flowHandshake, flowOpen, bridge)
		p.Block(func(fin string) {
			p.ifTCPFlag(header.TCPFin, fin)
			advance(flowWoken, flowJoined, bridge)
			p.Jump(end)
		})
		advance(flowOpen, flowClosing, end)
		p.Add(asm.JEq.Imm(asm.R2, flowClosing, bridge))
		p.Address(asm.R2, flowKeyAt)
		p.Add(asm.LoadMapPtr(asm.R1, p.t.flows.FD()), asm.FnMapDeleteElem.Call())
		p.Jump(bridge)
	})
}
