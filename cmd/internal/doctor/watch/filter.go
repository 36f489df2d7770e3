package watch

import (
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
)

// snapLen covers the question of a DNS message, and its first answers.
const snapLen = 640

// side is the packets to a server's address and port, or those from it.
type side struct {
	server   netip.AddrPort
	toServer bool
}

// filter returns a socket filter for packets that begin at their IP header:
//
//	if (a later fragment) reject;
//	if (ICMP) accept only "destination unreachable" and "time exceeded";
//	if (!UDP && !(TCP with SYN or RST)) reject;
//	if (it belongs to a muted side) reject;
//	accept;
//
// It compares only the last four bytes of an IPv6 address.
func filter(muted []side) []bpf.Instruction {
	const source, destination = 0, 1 // scratch words
	var (
		accept = bpf.RetConstant{Val: snapLen}
		reject = bpf.RetConstant{}
	)
	is := func(value uint32, skipOtherwise int) bpf.Instruction {
		return bpf.JumpIf{Cond: bpf.JumpEqual, Val: value, SkipFalse: uint8(skipOtherwise)}
	}
	keepAddresses := func(src, dst uint32) []bpf.Instruction {
		return []bpf.Instruction{
			bpf.LoadAbsolute{Off: src, Size: 4}, bpf.StoreScratch{Src: bpf.RegA, N: source},
			bpf.LoadAbsolute{Off: dst, Size: 4}, bpf.StoreScratch{Src: bpf.RegA, N: destination},
		}
	}
	// Both families leave the protocol in A, and the offset of its header in X.
	six := append(keepAddresses(20, 36),
		bpf.LoadConstant{Dst: bpf.RegX, Val: header.IPv6Len},
		bpf.LoadAbsolute{Off: 6, Size: 1},
		is(unix.IPPROTO_FRAGMENT, 5),
		bpf.LoadAbsolute{Off: header.IPv6Len + 2, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: 0xfff8, SkipFalse: 1},
		reject,
		bpf.LoadConstant{Dst: bpf.RegX, Val: header.IPv6Len + 8},
		bpf.LoadAbsolute{Off: header.IPv6Len, Size: 1},
	)
	four := append(keepAddresses(12, 16),
		bpf.LoadAbsolute{Off: 6, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: 0x1fff, SkipFalse: 1},
		reject,
		bpf.LoadMemShift{Off: 0},
		bpf.LoadAbsolute{Off: 9, Size: 1},
		bpf.Jump{Skip: uint32(2 + len(six))},
	)

	code := []bpf.Instruction{bpf.LoadExtension{Num: bpf.ExtProto}, is(unix.ETH_P_IP, len(four))}
	code = append(code, four...)
	code = append(code, bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IPV6, SkipTrue: 1}, reject)
	code = append(code, six...)
	for _, icmp := range []struct{ protocol, unreachable, expired uint8 }{
		{header.ProtoICMP, header.ICMPUnreachable, header.ICMPTimeExceeded},
		{header.ProtoICMPv6, header.ICMPv6Unreachable, header.ICMPv6TimeExceeded},
	} {
		code = append(code,
			is(uint32(icmp.protocol), 5),
			bpf.LoadIndirect{Off: 0, Size: 1},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(icmp.unreachable), SkipTrue: 1},
			is(uint32(icmp.expired), 1),
			accept,
			reject,
		)
	}
	code = append(code,
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(header.ProtoUDP), SkipTrue: 4},
		is(uint32(header.ProtoTCP), 2),
		bpf.LoadIndirect{Off: 13, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: uint32(header.TCPSyn | header.TCPRst), SkipTrue: 1},
		reject,
	)
	for _, s := range muted {
		address, port := source, uint32(0)
		if s.toServer {
			address, port = destination, 2
		}
		bytes := s.server.Addr().As16()
		code = append(code,
			bpf.LoadIndirect{Off: port, Size: 2},
			is(uint32(s.server.Port()), 3),
			bpf.LoadScratch{Dst: bpf.RegA, N: address},
			is(be.Uint32(bytes[12:]), 1),
			reject,
		)
	}
	return append(code, accept)
}
