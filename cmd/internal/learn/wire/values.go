package wire

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// The functions in this file put the bytes of a whole field into words.

// flagI marks the VNI as valid (RFC 7348, section 5).
const flagI = 0x08

var (
	icmpTypes   = map[uint64]string{0: "echo reply", 3: "unreachable", 5: "redirect", 8: "echo request", 11: "time exceeded"}
	icmpv6Types = map[uint64]string{1: "unreachable", 2: "packet too big", 3: "time exceeded", 128: "echo request", 129: "echo reply",
		130: "multicast query", 131: "multicast report", 132: "multicast done", 133: "router solicitation", 134: "router advertisement",
		135: "neighbour solicitation", 136: "neighbour advertisement", 143: "multicast report"}
	protocol = named(map[uint64]string{0: "hop-by-hop options", 1: "ICMP", 2: "IGMP", 6: "TCP", 17: "UDP", 44: "fragment", 58: "ICMPv6"})
	udpPort  = named(map[uint64]string{ianaPort: "VXLAN", linuxPort: "VXLAN, Linux's default"})
)

// number reads up to eight bytes in network byte order.
func number(b []byte) (n uint64) {
	for _, c := range b {
		n = n<<8 | uint64(c)
	}
	return n
}

func decimal(b []byte) string   { return strconv.FormatUint(number(b), 10) }
func byteCount(b []byte) string { return plural(int(number(b)), "byte") }

func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

func constant(s string) func([]byte) string { return func([]byte) string { return s } }

// named gives the number, and its name if it has one.
func named(names map[uint64]string) func([]byte) string {
	return func(b []byte) string {
		if name, ok := names[number(b)]; ok {
			return decimal(b) + " (" + name + ")"
		}
		return decimal(b)
	}
}

func mac(b []byte) string {
	if number(b) == 1<<48-1 {
		return "broadcast"
	}
	return net.HardwareAddr(b).String()
}

func address(b []byte) string {
	a, _ := netip.AddrFromSlice(b)
	return a.String()
}

func etherType(b []byte) string {
	if name, ok := map[uint64]Kind{0x0800: IPv4, 0x0806: ARP, 0x86dd: IPv6, 0x8100: VLAN, 0x88a8: VLAN}[number(b)]; ok {
		return string(name)
	}
	return "unknown"
}

func vlanID(b []byte) string { return fmt.Sprintf("VLAN %d", number(b)&0x0fff) }

func versionAndLength(b []byte) string { return fmt.Sprintf("IPv%d, %d bytes", b[0]>>4, b[0]&0x0f*4) }

func versionAndFlow(b []byte) string {
	return fmt.Sprintf("IPv%d, flow label %d", b[0]>>4, number(b)&0xfffff)
}

func ipv4Fragment(b []byte) string {
	n := number(b)
	switch offset, more := n&0x1fff*8, n&0x2000 != 0; {
	case offset > 0 || more:
		return fragment(offset, more)
	case n&0x4000 != 0:
		return "don't fragment (DF)"
	}
	return "may be fragmented"
}

func ipv6Fragment(b []byte) string { return fragment(number(b)&^7, b[1]&1 != 0) }

func fragment(offset uint64, more bool) string {
	if more {
		return fmt.Sprintf("fragment at %d, more follow", offset)
	}
	return fmt.Sprintf("last fragment, at %d", offset)
}

func tcpFlags(b []byte) string {
	var set []string
	for bit, name := range []string{"FIN", "SYN", "RST", "PSH", "ACK", "URG", "ECE", "CWR"} {
		if b[1]>>bit&1 != 0 {
			set = append(set, name)
		}
	}
	return strings.Join(set, " ")
}

func vxlanFlags(b []byte) string {
	if b[0]&flagI == 0 {
		return "no I flag"
	}
	return "I: the VNI is valid"
}

func udpChecksum(b []byte) string {
	if number(b) == 0 {
		return "none"
	}
	return ""
}
