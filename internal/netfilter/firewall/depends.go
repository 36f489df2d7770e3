package firewall

import (
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Depends says what unknown matches have read in a UDP datagram that may be VXLAN. Unknown addresses, ports and devices have no bit.
type Depends uint8

// The bits of Depends.
const (
	OnState  Depends = 1 << iota // something that changes while the rules stay, such as an ipset or the time
	OnVNI                        // the VXLAN header
	OnPacket                     // the inner frame or the length
	OnRate                       // a rate, a quota or chance
)

// perPacket are the bits that can differ between the datagrams of one flow.
const perPacket = OnPacket | OnRate

// Of include/uapi/linux/netfilter/nf_tables.h.
const (
	baseInner          = 3 // NFT_PAYLOAD_INNER_HEADER: behind the UDP header
	baseTunnel         = 4 // NFT_PAYLOAD_TUN_HEADER
	attrInnerExpr      = 5
	metaTime, metaHour = 30, 32
)

// Offsets from the UDP header.
const udpLengthAt, vxlanAt, frameAt = 4, udpHeaderLen, 16

// decides records that the rule may decide the packet's fate.
func (e *evaluation) decides() {
	on := e.depends & perPacket
	if e.rule.Sized {
		on |= OnPacket
	}
	if e.rule.Random {
		on |= OnRate
	}
	if on&^e.Depends&OnPacket != 0 || on != 0 && e.PerPacket == nil {
		e.PerPacket = &e.rule
	}
	e.Depends |= on
}

// readsUpTo classifies a load by its end, counted from the UDP header.
func readsUpTo(end int) Depends {
	switch {
	case end > frameAt:
		return OnPacket
	case end > vxlanAt:
		return OnVNI
	}
	return 0
}

func (p *Packet) ipHeaderLen() int {
	if p.Dst.Is6() {
		return 40
	}
	return 20
}

// lengthAt returns the offset of the length in the IP header.
func (p *Packet) lengthAt() int {
	if p.Dst.Is4() {
		return 2
	}
	return 4
}

// payloadDepends classifies a payload expression.
func payloadDepends(a nft.Attrs, p *Packet) Depends {
	at := int(a.Get(unix.NFTA_PAYLOAD_OFFSET).Number())
	end := at + int(a.Get(unix.NFTA_PAYLOAD_LEN).Number())
	switch a.Get(unix.NFTA_PAYLOAD_BASE).Number() {
	case unix.NFT_PAYLOAD_NETWORK_HEADER:
		return readsUpTo(end - p.ipHeaderLen())
	case unix.NFT_PAYLOAD_TRANSPORT_HEADER:
		if at == udpLengthAt {
			return OnPacket
		}
		return readsUpTo(end)
	case baseInner:
		return readsUpTo(vxlanAt + end)
	}
	return 0
}

// expressionDepends classifies an expression that the interpreter does not know.
func expressionDepends(name string, a nft.Attrs) Depends {
	switch name {
	case "inner": // as in "vxlan vni 42" and "vxlan ip saddr 10.0.0.1"
		x := a.Get(attrInnerExpr)
		if x.Get(unix.NFTA_EXPR_NAME).Text() == "payload" && x.Get(unix.NFTA_EXPR_DATA).Get(unix.NFTA_PAYLOAD_BASE).Number() == baseTunnel {
			return OnVNI
		}
		return OnPacket
	case "quota":
		return OnRate
	case "dynset":
		if a.Get(unix.NFTA_DYNSET_EXPR).Get(unix.NFTA_EXPR_NAME).Text() == "limit" {
			return OnRate
		}
	}
	return OnState
}

// matchDepends classifies a match of iptables that the interpreter does not know.
func matchDepends(name string) Depends {
	switch name {
	case "bpf": // Docker's overlay driver selects VNIs with it
		return OnVNI
	case "string":
		return OnPacket
	case "quota":
		return OnRate
	case "length", "mac", "owner", "physdev", "policy", "ttl", "hl":
		return 0
	}
	return OnState
}
