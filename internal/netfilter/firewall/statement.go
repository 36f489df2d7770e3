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

// opaque hands the packet to something that cannot be read, such as a queue, or rewrites it.
func opaque() step { return decide(verdict{code: codeAccept}, verdict{code: codeDrop}) }

// byChance matches some packets and not others.
func byChance(e *evaluation) truth { e.rule.Random = true; return unknown }

// certain reports whether the packet gets to the rule and matches it.
func (e *evaluation) certain() bool { return e.holds == yes && e.reached == yes && !e.mayHaveLeft }

// clamp counts under unknown matches too, because such rules often select by the old MSS.
func (e *evaluation) clamp(mss int) truth {
	e.MSS = min(mss, cmp.Or(e.MSS, mss))
	return yes
}

// dnat keeps the address or the port if it is empty.
func (e *evaluation) dnat(address, port []byte) truth {
	a, _ := netip.AddrFromSlice(address)
	number := cmp.Or(uint16(nft.Attrs(port).Number()), e.Packet.DstPort)
	e.Targets, e.translated = append(e.Targets, netip.AddrPortFrom(cmp.Or(a, e.Packet.Dst), number)), true
	return decide(verdict{code: codeAccept})(e)
}

func (e *evaluation) redirect(port []byte) truth {
	switch {
	case e.base.Hook != Output:
		return e.dnat(nil, port)
	case e.Packet.Dst.Is4():
		return e.dnat([]byte{127, 0, 0, 1}, port)
	}
	return e.dnat(netip.IPv6Loopback().AsSlice(), port)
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
