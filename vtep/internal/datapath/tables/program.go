package tables

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// Names of the programs.
const (
	PortName   = "overlayd_port"
	LeaveName  = "overlayd_leave"
	ArriveName = "overlayd_arrive"
	UplinkName = "overlayd_uplink"
	downName   = "overlayd_down"
)

// Arguments of helpers (include/uapi/linux/bpf.h).
const (
	packetHost      = 0 // PACKET_HOST
	redirectIngress = 1 // BPF_F_INGRESS
	checksumDown    = 2 // BPF_CSUM_LEVEL_DEC

	roomMAC      = 1 // BPF_ADJ_ROOM_MAC, and the flags of bpf_skb_adjust_room
	fixedGSO     = 1 << 0
	encapIPv4    = 1 << 1
	encapIPv6    = 1 << 2
	encapUDP     = 1 << 4
	keepChecksum = 1 << 5
	encapEther   = 1 << 6
	decapUDP     = 1 << 10
	encapL2Shift = 56
)

// Registers that survive calls.
const (
	ctx     = bpf.Ctx
	heldReg = asm.R7 // the flow's hash, and then the entry of a peer or a station
	gateReg = asm.R8
	netReg  = asm.R9 // the entry of the network
)

// The stack. Each IP header is aligned to 8 bytes.
const (
	l3At      = -96 // inner IP header, or ARP
	l4At      = l3At + header.IPv6Len
	ethAt     = l3At - header.EthernetLen // inner Ethernet header
	dstAt     = ethAt
	srcAt     = ethAt + 6
	outerIPAt = -184
	outerAt   = outerIPAt - header.EthernetLen // all outer headers, and the inner Ethernet header

	stationKeyAt = -216 // begins with the VNI, so it is the key of a network, too
	vniAt        = stationKeyAt
	addressKeyAt = -240
	ipAt         = addressKeyAt + 4 // the inner source address, unless a check has put another one there
	permitKeyAt  = -272
	keyAt        = -288 // any other key
	scratchAt    = -320 // 32 bytes for steer.Port.Bulk, a leaseKey, or the argument of a helper
)

// Variables of 32 bits. The verifier does not track values at these offsets, so it merges paths, and loading takes less time.
const (
	headlessAt = -324 - 8*iota
	kindAt
	sixAt // 1: the inner packet is IPv6
	protoAt
	ipLenAt // by the inner IP header
	ecnAt
	l4OffAt // offset of the transport header in the packet
	l4LenAt // length of that header
	mssAt   // MSS of a SYN; 0 = not a SYN
	hashAt
	tickAt // of the monotonic clock
	peerAt
	portAt // index of the receiver's port
	framesAt
	bytesAt
)

// program assembles the parts that the programs share.
type program struct {
	bpf.Program
	t *Tables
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

// count adds framesAt and bytesAt to a counter of the entry of m whose key is on the stack.
func (p *program) count(m *ebpf.Map, key, counter int16) {
	p.Block(func(end string) {
		p.Lookup(m, key, end)
		for i, at := range []int16{framesAt, bytesAt} { // each core has its own, so they need no atomic operations
			field := counter + 8*int16(i)
			p.get(asm.R1, at)
			p.Add(asm.LoadMem(asm.R2, asm.R0, field, asm.DWord), asm.Add.Reg(asm.R2, asm.R1), asm.StoreMem(asm.R0, field, asm.R2, asm.DWord))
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
