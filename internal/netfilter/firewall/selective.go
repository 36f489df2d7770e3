package firewall

import "golang.org/x/sys/unix"

// The functions in this file find the matches that set Rule.Selective.

// isAddressAt reports whether an offset in the IP header is within the source or the destination.
func (p *Packet) isAddressAt(offset int) bool {
	first := 12
	if p.Dst.Is6() {
		first = 8
	}
	return offset >= first && offset < p.ipHeaderLen()
}

// isPortAt reports whether an offset in the transport header is within the ports.
func (p *Packet) isPortAt(offset int) bool {
	const portsLen = 4
	return offset < portsLen && p.Protocol != unix.IPPROTO_ICMP
}

// selects reports whether a match of iptables names an address, a set or a port.
func (i info) selects(match string) bool {
	switch match {
	case "set", "recent", "iprange", "multiport", "geoip":
		return true
	case "tcp", "udp":
		anyPort := func(at int) bool { return i.u16(at) == 0 && i.u16(at+2) == 0xffff }
		return !anyPort(0) || !anyPort(4)
	case "conntrack":
		const flagsAt, addresses, ports = 146, 0x003c, 0x0f00 // as with --ctorigdst and --ctorigdstport
		return i.u16(flagsAt)&(addresses|ports) != 0
	}
	return false
}
