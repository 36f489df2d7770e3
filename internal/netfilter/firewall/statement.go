package firewall

import (
	"bytes"
	"cmp"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// These are the steps that nftables and iptables have in common.

func always(t truth) step { return func(*evaluation) truth { return t } }

func decide(possible ...verdict) step {
	return func(e *evaluation) truth { e.verdicts = possible; return yes }
}

// opaque hands the packet to something that cannot be read, such as a queue, or rewrites it. Where DNAT is possible, it may be that.
func opaque(e *evaluation) truth {
	e.divertIf(e.base.NAT && (e.base.Hook == Prerouting || e.base.Hook == Output))
	return decide(verdict{code: codeAccept}, verdict{code: codeDrop})(e)
}

// divert takes the packet off its route, as a transparent proxy does.
func divert(e *evaluation) truth {
	e.divertIf(true)
	return opaque(e)
}

// divertIf records that the packet's destination is unknown after this rule.
func (e *evaluation) divertIf(destinationUnknown bool) {
	if destinationUnknown && e.Diverted == nil {
		e.Diverted = &e.rule
	}
}

// byChance matches some packets and not others.
func byChance(e *evaluation) truth { e.rule.Random = true; return unknown }

// certain reports whether the packet gets to the rule and matches it.
func (e *evaluation) certain() bool { return e.holds == yes && e.reached == yes && !e.mayHaveLeft }

// clamp counts under unknown matches too, because such rules often select by the old MSS.
func (e *evaluation) clamp(mss int) truth {
	e.MSS = min(mss, cmp.Or(e.MSS, mss))
	return yes
}

// natRange is the new destination of DNAT. The packet keeps its address or its port if that is empty.
type natRange struct {
	address, port []byte
	inexact       bool // the kernel chooses from a range, or a value is unknown
}

func (e *evaluation) dnat(to natRange) truth {
	a, _ := netip.AddrFromSlice(to.address)
	martian := a.IsLoopback() && e.base.Hook != Output // the sysctl route_localnet decides
	e.divertIf(to.inexact || martian)
	number := cmp.Or(uint16(nft.Attrs(to.port).Number()), e.Packet.DstPort)
	e.Targets = append(e.Targets, netip.AddrPortFrom(cmp.Or(a, e.Packet.Dst), number))
	e.translated, e.rewrites = true, true
	return decide(verdict{code: codeAccept})(e)
}

// redirect is DNAT to this namespace. A packet that arrives gets an address of its device, which a Ruleset does not know. If the
// packet is for this namespace anyway, its own destination stands in for that.
func (e *evaluation) redirect(to natRange) truth {
	switch {
	case e.base.Hook != Output:
		to.address, to.inexact = nil, to.inexact || !e.Packet.ToLocal
	case e.Packet.Dst.Is4():
		to.address = []byte{127, 0, 0, 1}
	default:
		to.address = netip.IPv6Loopback().AsSlice()
	}
	return e.dnat(to)
}

func snat(flags uint32) step {
	return func(e *evaluation) truth {
		e.Masquerades = false
		e.SNAT, e.RandomPorts, e.translated = &e.rule, flags&unix.NF_NAT_RANGE_PROTO_RANDOM_ALL != 0, true
		return decide(verdict{code: codeAccept})(e)
	}
}

func masquerade(flags uint32) step {
	return func(e *evaluation) truth {
		holds := snat(flags)(e)
		e.Masquerades = true
		return holds
	}
}

// isDevice compares a device with a name, which is a prefix unless it ends in a zero.
func (e *evaluation) isDevice(device value, name []byte) truth {
	is := device.equals(name)
	if device[0].known != 0 {
		e.meant = e.meant || is != no
		return is
	}
	// A class's wildcard device matches neither lo nor devices of the same kind as its other device.
	other := strings.Trim(e.Packet.In+e.Packet.Out, "*")
	if e.Packet.Class && (text(name) == "lo" || bytes.HasPrefix(name, []byte(other))) {
		return no
	}
	return is
}
