package firewall

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// info is the C struct of a match or a target (include/uapi/linux/netfilter/xt_*.h). It reads as zeros past its end.
type info []byte

func (i info) bytes(at, n int) []byte {
	out := make([]byte, n)
	copy(out, i[min(at, len(i)):])
	return out
}

func (i info) u8(at int) byte    { return i.bytes(at, 1)[0] }
func (i info) u16(at int) uint16 { return binary.NativeEndian.Uint16(i.bytes(at, 2)) }
func (i info) u32(at int) uint32 { return binary.NativeEndian.Uint32(i.bytes(at, 4)) }

// hasPort compares a port with the range between those at two offsets.
func (i info) hasPort(port uint16, first, last int) truth {
	return portValue(port).within(nft.U16(i.u16(first)), nft.U16(i.u16(last)))
}

func (i info) hasPorts(p *Packet, inverted byte) truth {
	return min(i.hasPort(p.SrcPort, 0, 2).unless(inverted&1 != 0), i.hasPort(p.DstPort, 4, 6).unless(inverted&2 != 0))
}

// recentSet is XT_RECENT_SET. Such a match only records the address, so every packet passes it. kube-proxy uses it for session affinity.
const recentSet = 1 << 1

// match returns the step for a match of iptables.
func match(name string, revision int, i info) step {
	selective := i.selects(name)
	return func(e *evaluation) truth {
		e.rule.Selective = e.rule.Selective || selective
		switch p := &e.Packet; {
		case name == "comment":
			e.rule.Comment = text(i)
			return yes
		case name == "statistic", name == "limit", name == "hashlimit":
			return byChance(e)
		case name == "recent" && i.u8(8)&recentSet != 0:
			return yes.unless(i.u8(9) != 0)
		case name == "length":
			e.rule.Sized = true
		case name == "rt", name == "frag": // extension headers of IPv6
			return no
		case name == "u32":
			return i.u32Match(e)
		case name == "udp":
			return i.hasPorts(p, i.u8(8))
		case name == "tcp" && i.u8(8) == 0: // without --tcp-option
			flags := p.transport().slice(tcpFlagsAt, 1).masked(i.bytes(9, 1), nil).equals(i.bytes(10, 1))
			return min(i.hasPorts(p, i.u8(11)), flags.unless(i.u8(11)&4 != 0))
		case name == "icmp" && i.u8(0) == 0xff: // any type
			return yes.unless(i.u8(3) != 0)
		case name == "icmp", name == "icmp6":
			return p.transport().within(i.bytes(0, 2), []byte{i.u8(0), i.u8(2)}).unless(i.u8(3) != 0)
		case name == "pkttype":
			return truthOf(i.u32(0) == unix.PACKET_HOST).unless(i.u32(4) != 0)
		case name == "state":
			return e.hasState(State(i.u32(0)))
		case name == "conntrack" && revision >= 2:
			return i.conntrack(e)
		case revision != 1:
		case name == "mark":
			return p.mark.masked(i.bytes(4, 4), nil).equals(i.bytes(0, 4)).unless(i.u8(8) != 0)
		case name == "multiport":
			return i.multiport(p)
		case name == "addrtype", name == "iprange":
			return min(i.address(name, p, 0), i.address(name, p, 1))
		}
		e.depends |= matchDepends(name)
		return unknown
	}
}

// address evaluates addrtype or iprange for the source (0) or the destination (1).
func (i info) address(name string, p *Packet, side int) truth {
	if types := i.u16(2 * side); name == "addrtype" && types != 0 {
		return truthOf(types>>p.addressType(side == 0)&1 != 0).unless(i.u32(4)>>side&1 != 0)
	}
	if flags, a := i.u8(64)>>side, []netip.Addr{p.Src, p.Dst}[side]; name == "iprange" && flags&1 != 0 {
		n := max(4, a.BitLen()/8)
		return addressValue(a).within(i.bytes(32*side, n), i.bytes(32*side+16, n)).unless(flags&16 != 0)
	}
	return yes
}

func (i info) multiport(p *Packet) truth {
	const source, destination, portsAt, rangesAt, invertAt = 0, 1, 2, 32, 47
	is := no
	for n := 0; n < int(i.u8(1)); n++ {
		first := portsAt + 2*n
		if i.u8(rangesAt+n) != 0 {
			n++
		}
		if i.u8(0) != destination {
			is = max(is, i.hasPort(p.SrcPort, first, portsAt+2*n))
		}
		if i.u8(0) != source {
			is = max(is, i.hasPort(p.DstPort, first, portsAt+2*n))
		}
	}
	return is.unless(i.u8(invertAt) != 0)
}

func (i info) conntrack(e *evaluation) truth {
	const flagsAt, invertAt, statesAt = 146, 148, 150
	const byState, alias = 1, 1 << 13
	const snat, dnat, untracked = 1 << 6, 1 << 7, 1 << 8
	others := max(unknown, truthOf(i.u16(flagsAt)&^(byState|alias) == 0))
	if i.u16(flagsAt)&byState == 0 {
		return others
	}
	mask := i.u16(statesAt)
	wanted := State(mask) & (Invalid | Established | Related | New)
	if mask&untracked != 0 {
		wanted |= Untracked
	}
	is := e.hasState(wanted)
	if mask&dnat != 0 && e.Packet.DNAT {
		is = max(is, e.hasEntry())
	}
	if mask&snat != 0 {
		is = max(is, min(unknown, e.hasEntry()))
	}
	return min(others, is.unless(i.u16(invertAt)&byState != 0))
}

// natRange reads struct nf_nat_range, or the shorter nf_nat_ipv4_multi_range_compat.
func (i info) natRange(addressLen int) (flags uint32, to natRange) {
	flagsAt, firstAt, lastAt, portsAt := 0, 4, 20, 36
	if len(i) < 40 {
		flagsAt, firstAt, lastAt, portsAt = 4, 8, 12, 16
	}
	flags = i.u32(flagsAt)
	to = natRange{port: i.bytes(portsAt, 2), inexact: i.u16(portsAt) != i.u16(portsAt+2)}
	if flags&unix.NF_NAT_RANGE_MAP_IPS != 0 {
		to.address = i.bytes(firstAt, addressLen)
		to.inexact = to.inexact || !bytes.Equal(to.address, i.bytes(lastAt, addressLen))
	}
	return flags, to
}

// target returns the step for a target of iptables.
func target(name string, i info) step {
	return func(e *evaluation) truth {
		switch flags, to := i.natRange(e.Packet.Dst.BitLen() / 8); name {
		case "REJECT":
			return decide(verdict{code: codeDrop})(e)
		case "DNAT":
			return e.dnat(to)
		case "REDIRECT":
			return e.redirect(to)
		case "TPROXY":
			return divert(e)
		case "MASQUERADE":
			return masquerade(flags)(e)
		case "SNAT":
			return snat(flags)(e)
		case "TCPMSS":
			return e.clamp(int(i.u16(0)))
		case "MARK":
			return e.setMark(e.Packet.mark.masked(native(^i.u32(4)), i.bytes(0, 4)))
		case "CONNMARK", "HMARK":
			return e.setMark(nil)
		case "NOTRACK", "CT":
			if name == "NOTRACK" || i.u16(0)&1 != 0 {
				return notrack(e)
			}
			return setZone(e)
		case "LOG", "NFLOG", "TRACE", "AUDIT", "CHECKSUM", "CLASSIFY", "DSCP", "TOS", "SET", "TEE", "SECMARK", "CONNSECMARK":
		default:
			return opaque(e)
		}
		return yes
	}
}
