// SPDX-License-Identifier: MIT OR GPL-2.0-only

package kerneldrops

import (
	"encoding/binary"
	"fmt"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// license lets the program call the helpers that read kernel memory (ADR 0050).
const license = "Dual MIT/GPL"

// key is what the drops of one entry share. The fields from Port on are zero in the map of places.
type key struct {
	Location                                  uint64
	Namespace, Device, Ingress, Route, Reason uint32
	EtherType                                 [2]byte
	Protocol, PacketType                      uint8
	Conn, Fragment                            uint8 // Conn is enum ip_conntrack_info plus 1, or 0
	ICMP                                      [2]byte
	Control, Probe, _, _                      uint8 // Control has the flags SYN, FIN and RST
	Port, _                                   [2]byte
	_                                         [4]byte
	Source, Destination                       [16]byte
}

// value counts the drops of one key. The fields from Last to MACs describe the latest.
type value struct {
	Count, First, Last       uint64 // the times are CLOCK_MONOTONIC
	Length, Mark, ConnStatus uint32
	SourcePort               [2]byte
	Flags, TTL               uint8
	MACs                     [16]byte // destination and source
	DeviceName               [16]byte
	Function                 [48]byte
}

// tables are the maps of the program.
type tables struct {
	flows, places *ebpf.Map // key -> value
	shares        *ebpf.Map // namespace -> how many flows it has added
	format        *ebpf.Map // the argument of snprintf
}

// The program's stack.
const (
	atKey     = -int16(unsafe.Sizeof(key{}))
	atValue   = atKey - int16(unsafe.Sizeof(value{}))
	atIP      = atValue - 48 // the network header
	atL4      = atIP - 16    // the start of the transport header
	atScratch = atL4 - 8

	keyLocation    = atKey + int16(unsafe.Offsetof(key{}.Location))
	keyNamespace   = atKey + int16(unsafe.Offsetof(key{}.Namespace))
	keyDevice      = atKey + int16(unsafe.Offsetof(key{}.Device))
	keyIngress     = atKey + int16(unsafe.Offsetof(key{}.Ingress))
	keyRoute       = atKey + int16(unsafe.Offsetof(key{}.Route))
	keyReason      = atKey + int16(unsafe.Offsetof(key{}.Reason))
	keyEtherType   = atKey + int16(unsafe.Offsetof(key{}.EtherType))
	keyProtocol    = atKey + int16(unsafe.Offsetof(key{}.Protocol))
	keyPacketType  = atKey + int16(unsafe.Offsetof(key{}.PacketType))
	keyConn        = atKey + int16(unsafe.Offsetof(key{}.Conn))
	keyFragment    = atKey + int16(unsafe.Offsetof(key{}.Fragment))
	keyICMP        = atKey + int16(unsafe.Offsetof(key{}.ICMP))
	keyControl     = atKey + int16(unsafe.Offsetof(key{}.Control))
	keyProbe       = atKey + int16(unsafe.Offsetof(key{}.Probe))
	keyPort        = atKey + int16(unsafe.Offsetof(key{}.Port))
	keySource      = atKey + int16(unsafe.Offsetof(key{}.Source))
	keyDestination = atKey + int16(unsafe.Offsetof(key{}.Destination))

	valueFirst      = atValue + int16(unsafe.Offsetof(value{}.First))
	valueLast       = atValue + int16(unsafe.Offsetof(value{}.Last))
	valueLength     = atValue + int16(unsafe.Offsetof(value{}.Length))
	valueMark       = atValue + int16(unsafe.Offsetof(value{}.Mark))
	valueConnStatus = atValue + int16(unsafe.Offsetof(value{}.ConnStatus))
	valueSourcePort = atValue + int16(unsafe.Offsetof(value{}.SourcePort))
	valueFlags      = atValue + int16(unsafe.Offsetof(value{}.Flags))
	valueTTL        = atValue + int16(unsafe.Offsetof(value{}.TTL))
	valueMACs       = atValue + int16(unsafe.Offsetof(value{}.MACs))
	valueDeviceName = atValue + int16(unsafe.Offsetof(value{}.DeviceName))
	valueFunction   = atValue + int16(unsafe.Offsetof(value{}.Function))
)

// Registers that survive calls.
const (
	args   = asm.R6
	skb    = asm.R7
	cursor = asm.R8 // the header that is being read
	object = asm.R9
)

// lowestInode is below the inode of every namespace. skb->dev and skb->sk share their memory with other fields, so the
// program follows them only if they lead to such a number.
const lowestInode = 0xe0000000

// instructions assembles this program:
//
//	kfree_skb(skb, location, reason, rx_sk) {
//		if (reason is skipped, and not NO_SOCKET || !skb->protocol) return;    // Unix and netlink sockets have no protocol
//		key, value = the addresses, ports and flags in the headers;
//		if (reason is skipped, and this is no datagram to a VXLAN port) return;
//		key.probe = the UDP payload begins like one of overlayd's probes;
//		key.namespace = that of skb->dev, rx_sk, skb->sk or skb_dst(skb)->dev, whichever exists first;
//		key, value += devices, packet type, conntrack state, length, mark, MAC addresses, time;
//		if (!count(flows, key)) count(places, key without addresses and port);
//	}
//
//	count(map, key) {
//		if (!(entry = map[key])) {
//			if (map == flows && shares[key.namespace]++ >= maxFlowsOfNamespace) return false;
//			if (!(entry = insert(map, key, value))) return false;
//			snprintf(entry->function, "%ps", location);
//		}
//		atomic entry->count++;
//		entry->latest = value.latest;
//		return true;
//	}
func instructions(l *layout, skipped []uint32, t tables) asm.Instructions {
	p := &program{layout: l}
	p.add(asm.Mov.Reg(args, asm.R1), asm.LoadMem(skb, args, 0, asm.DWord), asm.Mov.Imm(asm.R2, 0))
	var noSocket int32
	if l.arguments > 2 {
		p.add(asm.LoadMem(asm.R2, args, 16, asm.DWord))
		for _, reason := range skipped {
			if l.reasons[reason] == NoSocket {
				noSocket = int32(reason)
			} else {
				p.add(asm.JEq.Imm32(asm.R2, int32(reason), "end"))
			}
		}
	}
	p.zero(atScratch, 0)
	p.put(keyReason, asm.R2, asm.Word)
	p.read(keyEtherType, 2, skb, l.skbProtocol)
	p.get(asm.R1, keyEtherType, asm.Half)
	p.add(asm.JEq.Imm(asm.R1, 0, "end"), asm.LoadMem(asm.R1, args, 8, asm.DWord))
	p.put(keyLocation, asm.R1, asm.DWord)

	p.header(l.skbNetwork, "end")
	p.headers()
	if noSocket != 0 {
		p.get(asm.R1, keyReason, asm.Word)
		p.get(asm.R2, keyProtocol, asm.Byte)
		p.get(asm.R3, keyPort, asm.Half)
		p.add(asm.JNE.Imm(asm.R1, noSocket, "kept"), asm.JNE.Imm(asm.R2, unix.IPPROTO_UDP, "end"))
		for _, port := range VXLANPorts() {
			p.add(asm.JEq.Imm(asm.R3, wire(port), "kept"))
		}
		p.add(asm.Ja.Label("end"))
		p.at("kept")
	}
	p.markProbe()
	p.place()
	p.details()

	p.count(t.flows, t, "full")
	p.at("full")
	p.zero(keyPort, 0)
	p.count(t.places, t, "end")
	p.at("end")
	p.add(asm.Mov.Imm(asm.R0, 0), asm.Return())
	return p.Instructions
}

// headers fills the key and the value from the headers at cursor, and leaves cursor at the transport header.
func (p *program) headers() {
	v6, arp, transport, icmp, done := p.label(), p.label(), p.label(), p.label(), p.label()
	p.read(atIP, 48, cursor, 0)
	p.get(asm.R2, keyEtherType, asm.Half)
	p.get(asm.R3, atIP, asm.Byte)
	p.add(asm.Mov.Reg(asm.R4, asm.R3), asm.RSh.Imm(asm.R4, 4),
		asm.JEq.Imm(asm.R2, wire(unix.ETH_P_IPV6), v6), asm.JEq.Imm(asm.R2, wire(unix.ETH_P_ARP), arp),
		asm.JNE.Imm(asm.R2, wire(unix.ETH_P_IP), done), asm.JNE.Imm(asm.R4, 4, done),
		asm.And.Imm(asm.R3, 15), asm.LSh.Imm(asm.R3, 2), asm.Add.Reg(cursor, asm.R3))
	p.move(keyProtocol, atIP+9, 1)
	p.move(valueTTL, atIP+8, 1)
	p.move(keySource, atIP+12, 4)
	p.move(keyDestination, atIP+16, 4)
	p.get(asm.R2, atIP+6, asm.Half)
	p.add(asm.And.Imm(asm.R2, wire(0x3fff)), asm.JEq.Imm(asm.R2, 0, transport), asm.StoreImm(asm.RFP, keyFragment, 1, asm.Byte),
		asm.JSet.Imm(asm.R2, wire(0x1fff), done), asm.Ja.Label(transport))

	p.at(arp)
	p.move(keySource, atIP+14, 4)
	p.move(keyDestination, atIP+24, 4)
	p.add(asm.Ja.Label(done))

	p.at(v6)
	p.add(asm.JNE.Imm(asm.R4, 6, done), asm.Add.Imm(cursor, 40))
	p.move(keyProtocol, atIP+6, 1)
	p.move(valueTTL, atIP+7, 1)
	p.move(keySource, atIP+8, 32)
	p.get(asm.R2, keyProtocol, asm.Byte)
	p.add(asm.JNE.Imm(asm.R2, unix.IPPROTO_FRAGMENT, transport), asm.StoreImm(asm.RFP, keyFragment, 1, asm.Byte), asm.Add.Imm(cursor, 8))
	p.move(keyProtocol, atIP+40, 1)
	p.get(asm.R2, atIP+42, asm.Half)
	p.add(asm.JSet.Imm(asm.R2, wire(0xfff8), done))

	p.at(transport)
	p.read(atL4, 16, cursor, 0)
	ports := p.label()
	p.get(asm.R2, keyProtocol, asm.Byte)
	p.add(asm.JEq.Imm(asm.R2, unix.IPPROTO_ICMP, icmp), asm.JEq.Imm(asm.R2, unix.IPPROTO_ICMPV6, icmp),
		asm.JEq.Imm(asm.R2, unix.IPPROTO_UDP, ports), asm.JEq.Imm(asm.R2, unix.IPPROTO_SCTP, ports),
		asm.JNE.Imm(asm.R2, unix.IPPROTO_TCP, done))
	p.move(valueFlags, atL4+13, 1)
	p.add(asm.And.Imm(asm.R1, FlagSYN|FlagFIN|FlagRST))
	p.put(keyControl, asm.R1, asm.Byte)
	p.at(ports)
	p.move(valueSourcePort, atL4, 2)
	p.move(keyPort, atL4+2, 2)
	p.add(asm.Ja.Label(done))

	p.at(icmp)
	p.move(keyICMP, atL4, 2)
	p.move(valueSourcePort, atL4+4, 2)
	p.at(done)
}

// markProbe marks the messages of package probe, plain or wrapped in a VXLAN frame. cursor must be at the transport header.
func (p *program) markProbe() {
	const (
		magic    = "\x00ovlprb1"
		wrapper  = "\x08\x00\x00\x00\x00\x00\x00\x00" // a VXLAN header with VNI 0
		shortest = 8 + 72                             // with the UDP header
	)
	wrapped, found, done := p.label(), p.label(), p.label()
	expect := func(offset int32, want, otherwise string) {
		p.load(asm.R1, cursor, 8+offset, asm.DWord)
		p.add(asm.LoadImm(asm.R2, int64(binary.NativeEndian.Uint64([]byte(want))), asm.DWord), asm.JNE.Reg(asm.R1, asm.R2, otherwise))
	}
	// The buffer may have an earlier packet's bytes behind a short datagram. The length is 0 in a later fragment.
	p.get(asm.R1, keyProtocol, asm.Byte)
	p.get(asm.R2, atL4+4, asm.Half)
	p.add(asm.JNE.Imm(asm.R1, unix.IPPROTO_UDP, done), asm.HostTo(asm.BE, asm.R2, asm.Half), asm.JLT.Imm(asm.R2, shortest, done))
	expect(0, magic, wrapped)
	p.add(asm.Ja.Label(found))
	p.at(wrapped)
	expect(0, wrapper, done)
	expect(8+14, magic, done) // after the headers of VXLAN and Ethernet
	p.at(found)
	p.add(asm.StoreImm(asm.RFP, keyProbe, 1, asm.Byte))
	p.at(done)
}

// place fills in the namespace and the devices, or ends the program if the packet belongs to no namespace.
func (p *program) place() {
	found, sockets := p.label(), p.label()
	// namespace jumps to otherwise unless object, at this offset, points to a namespace.
	namespace := func(net int32, otherwise string) {
		p.add(asm.JEq.Imm(object, 0, otherwise))
		p.load(asm.R3, object, net, asm.DWord)
		p.load(asm.R1, asm.R3, p.netInode, asm.Word)
		p.add(asm.RSh.Imm(asm.R1, 28), asm.JLT.Imm(asm.R1, lowestInode>>28, otherwise))
		p.move(keyNamespace, atScratch, 4)
	}
	p.read(keyIngress, 4, skb, p.skbIngress)

	// Each source overrules those before it.
	noRoute := p.label()
	p.load(object, skb, p.skbRoute, asm.DWord)
	p.add(asm.And.Imm(object, ^1), asm.JEq.Imm(object, 0, noRoute)) // the lowest bit is a flag
	p.load(object, object, p.routeDev, asm.DWord)
	namespace(p.devNet, noRoute)
	p.read(keyRoute, 4, object, p.devIndex)
	p.at(noRoute)

	p.load(object, skb, p.skbDev, asm.DWord)
	namespace(p.devNet, sockets)
	p.read(keyDevice, 4, object, p.devIndex)
	p.read(valueDeviceName, 16, object, p.devName)
	p.add(asm.Ja.Label(found))

	p.at(sockets)
	if p.arguments > 3 {
		none := p.label()
		p.add(asm.LoadMem(object, args, 24, asm.DWord))
		namespace(p.sockNet, none)
		p.add(asm.Ja.Label(found))
		p.at(none)
	}
	p.load(object, skb, p.skbSock, asm.DWord)
	namespace(p.sockNet, found)

	p.at(found)
	p.get(asm.R1, keyNamespace, asm.Word)
	p.add(asm.JEq.Imm(asm.R1, 0, "end"))
}

// details fills in the rest of what the kernel knows about the packet.
func (p *program) details() {
	p.load(asm.R1, skb, p.skbType, asm.Byte)
	p.add(asm.RSh.Imm(asm.R1, p.skbTypeShift), asm.And.Imm(asm.R1, 7))
	p.put(keyPacketType, asm.R1, asm.Byte)
	p.read(valueLength, 4, skb, p.skbLen)
	p.read(valueMark, 4, skb, p.skbMark)

	if p.skbConn != absent {
		untracked := p.label()
		p.load(object, skb, p.skbConn, asm.DWord) // a pointer, with the state in its lowest three bits
		p.add(asm.JEq.Imm(object, 0, untracked), asm.Mov.Reg(asm.R1, object), asm.And.Imm(asm.R1, 7), asm.Add.Imm(asm.R1, 1))
		p.put(keyConn, asm.R1, asm.Byte)
		if p.connStatus != absent {
			p.add(asm.And.Imm(object, ^7), asm.JEq.Imm(object, 0, untracked))
			p.load(asm.R1, object, p.connStatus, asm.DWord)
			p.put(valueConnStatus, asm.R1, asm.Word)
		}
		p.at(untracked)
	}

	noMAC := p.label()
	p.header(p.skbMAC, noMAC)
	p.read(valueMACs, 12, cursor, 0)
	p.at(noMAC)

	p.add(asm.FnKtimeGetNs.Call())
	p.put(valueFirst, asm.R0, asm.DWord)
	p.put(valueLast, asm.R0, asm.DWord)
}

// count counts the drop in m and ends the program, or jumps to full.
func (p *program) count(m *ebpf.Map, t tables, full string) {
	found := p.label()
	p.callMap(asm.FnMapLookupElem, m, atKey)
	p.add(asm.Mov.Reg(object, asm.R0), asm.JNE.Imm(object, 0, found))
	if m == t.flows {
		p.takeShare(t.shares, full)
	}
	p.add(asm.Mov.Imm(asm.R4, unix.BPF_NOEXIST))
	p.address(asm.R3, atValue)
	p.callMap(asm.FnMapUpdateElem, m, atKey)
	p.callMap(asm.FnMapLookupElem, m, atKey)
	p.add(asm.JEq.Imm(asm.R0, 0, full), asm.Mov.Reg(object, asm.R0))
	p.address(asm.R4, keyLocation)
	p.add(asm.Mov.Reg(asm.R1, object), asm.Add.Imm(asm.R1, int32(valueFunction-atValue)), asm.Mov.Imm(asm.R2, int32(len(value{}.Function))),
		asm.LoadMapValue(asm.R3, t.format.FD(), 0), asm.Mov.Imm(asm.R5, 8), asm.FnSnprintf.Call())

	p.at(found)
	p.add(asm.Mov.Imm(asm.R1, 1), asm.StoreXAdd(object, asm.R1, asm.DWord))
	for at := valueLast; at < valueDeviceName; at += 8 {
		p.get(asm.R1, at, asm.DWord)
		p.add(asm.StoreMem(object, at-atValue, asm.R1, asm.DWord))
	}
	p.add(asm.Ja.Label("end"))
}

// takeShare counts a new flow of the key's namespace, or jumps to full if that has used up its share.
func (p *program) takeShare(shares *ebpf.Map, full string) {
	p.zero(atScratch, atScratch+8)
	p.address(asm.R3, atScratch)
	p.add(asm.Mov.Imm(asm.R4, unix.BPF_NOEXIST))
	p.callMap(asm.FnMapUpdateElem, shares, keyNamespace)
	p.callMap(asm.FnMapLookupElem, shares, keyNamespace)
	p.add(asm.JEq.Imm(asm.R0, 0, full), asm.LoadMem(asm.R1, asm.R0, 0, asm.DWord), asm.JGE.Imm(asm.R1, maxFlowsOfNamespace, full))
	p.add(asm.Mov.Imm(asm.R1, 1), asm.StoreXAdd(asm.R0, asm.R1, asm.DWord))
}

// program is being assembled. Stack offsets are negative.
type program struct {
	asm.Instructions
	*layout
	labels int
}

func (p *program) add(ins ...asm.Instruction) { p.Instructions = append(p.Instructions, ins...) }

func (p *program) label() string {
	p.labels++
	return fmt.Sprint("label ", p.labels)
}

// at places a label. It changes R0.
func (p *program) at(label string) { p.add(asm.Mov.Imm(asm.R0, 0).WithSymbol(label)) }

func (p *program) get(to asm.Register, at int16, size asm.Size) {
	p.add(asm.LoadMem(to, asm.RFP, at, size))
}

func (p *program) put(at int16, from asm.Register, size asm.Size) {
	p.add(asm.StoreMem(asm.RFP, at, from, size))
}

func (p *program) address(to asm.Register, at int16) {
	p.add(asm.Mov.Reg(to, asm.RFP), asm.Add.Imm(to, int32(at)))
}

// callMap calls a helper for the entry of m whose key is on the stack.
func (p *program) callMap(helper asm.BuiltinFunc, m *ebpf.Map, keyAt int16) {
	p.address(asm.R2, keyAt)
	p.add(asm.LoadMapPtr(asm.R1, m.FD()), helper.Call())
}

// zero clears the stack between two offsets, which are multiples of 4.
func (p *program) zero(from, to int16) {
	for ; from < to; from += 4 {
		p.add(asm.StoreImm(asm.RFP, from, 0, asm.Word))
	}
}

// move copies n bytes within the stack. It changes only R1.
func (p *program) move(to, from, n int16) {
	size := asm.Byte
	if (to|from|n)%4 == 0 {
		size = asm.Word
	}
	for i := int16(0); i < n; i += int16(size.Sizeof()) {
		p.get(asm.R1, from+i, size)
		p.put(to+i, asm.R1, size)
	}
}

// read copies n bytes of kernel memory to the stack. An invalid address gives zeros.
func (p *program) read(to int16, n int32, base asm.Register, offset int32) {
	p.add(asm.Mov.Reg(asm.R3, base), asm.Add.Imm(asm.R3, offset), asm.Mov.Imm(asm.R2, n))
	p.address(asm.R1, to)
	p.add(asm.FnProbeReadKernel.Call())
}

// load is read into a register, by way of atScratch.
func (p *program) load(to, base asm.Register, offset int32, size asm.Size) {
	p.read(atScratch, int32(size.Sizeof()), base, offset)
	p.get(to, atScratch, size)
}

// header points cursor at the header whose offset is in this field of the packet, or jumps to unset.
func (p *program) header(field int32, unset string) {
	p.load(cursor, skb, p.skbHead, asm.DWord)
	p.load(asm.R1, skb, field, asm.Half)
	p.add(asm.JEq.Imm(asm.R1, 0xffff, unset), asm.Add.Reg(cursor, asm.R1))
}

// wire returns what a load of n in network byte order gives.
func wire(n uint16) int32 {
	return int32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n)))
}
