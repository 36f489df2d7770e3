package nat

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Protocol returns the IP protocol number of the port.
func (p *Published) Protocol() byte {
	switch {
	case p.SCTP:
		return unix.IPPROTO_SCTP
	case p.UDP:
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// TracksSCTP reports whether the kernel can translate SCTP ports. It is true while conntrack is not loaded, since nothing is known then.
func TracksSCTP() bool {
	_, tcp := os.Stat("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
	_, sctp := os.Stat("/proc/sys/net/netfilter/nf_conntrack_sctp_timeout_established")
	return sctp == nil || tcp != nil
}

// target is what the ports of one DNAT rule have in common.
type target struct {
	protocol        byte
	host, container netip.Addr // host is as Published.Address
}

// oneAddress reports whether the ports are published on a single address of the host.
func (t target) oneAddress() bool { return t.host.IsValid() && !t.host.IsUnspecified() }

// portPair is a port of the host and that of the container.
type portPair struct{ host, container uint16 }

const (
	// fewPorts is how many ports of a target get a rule each. More share a map, so that a packet does not pass thousands of rules.
	fewPorts = 16
	// portsPerMap is what fits the one message that an anonymous map has: the length of its elements is stated in 16 bits.
	portsPerMap = 2000
)

// publish adds the DNAT rules. Those for one address of the host come before those for all.
func (n *Network) publish(c *chain) {
	var one, all []target
	ports := map[target][]portPair{}
	for _, p := range n.Published {
		for _, a := range p.To {
			if p.Address.IsValid() && p.Address.Is4() != a.Is4() {
				continue
			}
			t := target{p.Protocol(), p.Address, a}
			switch {
			case ports[t] != nil:
			case t.oneAddress():
				one = append(one, t)
			default:
				all = append(all, t)
			}
			ports[t] = append(ports[t], portPair{p.Port, p.ToPort})
		}
	}
	for _, t := range append(one, all...) {
		where := exprs()
		if t.oneAddress() {
			where = within(destination, netip.PrefixFrom(t.host, t.host.BitLen()))
		} else if t.container.Is6() {
			// The kernel routes nothing from ::1, and so there is no answer to it.
			where = not(within(destination, netip.PrefixFrom(netip.IPv6Loopback(), 128)))
		}
		add := func(port part) {
			c.add("published", ofFamily(t.container), where, upper(t.protocol), port, dnat(t.container))
		}
		pairs := ports[t]
		slices.SortStableFunc(pairs, func(a, b portPair) int { return cmp.Compare(a.host, b.host) })
		pairs = slices.CompactFunc(pairs, func(a, b portPair) bool { return a.host == b.host })
		if len(pairs) <= fewPorts {
			for _, p := range pairs {
				add(p.translate())
			}
			continue
		}
		for some := range slices.Chunk(pairs, portsPerMap) {
			add(translateAll(some))
		}
	}
}

// portRegister holds the port for dnat.
const portRegister = 2

func portBytes(port uint16) []byte { return binary.BigEndian.AppendUint16(nil, port) }

// destinationPort is at the same place in TCP, UDP and SCTP.
func destinationPort() expr.Any {
	return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}
}

func isPort(port uint16) expr.Any {
	return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: portBytes(port)}
}

func toPort(port uint16) part { return exprs(destinationPort(), isPort(port)) }

// translate holds for packets to the port of the host, and loads that of the container.
func (p portPair) translate() part {
	return exprs(destinationPort(), isPort(p.host), &expr.Immediate{Register: portRegister, Data: portBytes(p.container)})
}

// translateAll is translate for many ports, with one lookup.
func translateAll(pairs []portPair) part {
	return func(conn *nftables.Conn, t *nftables.Table) ([]expr.Any, error) {
		set := &nftables.Set{Table: t, Anonymous: true, Constant: true, IsMap: true, KeyType: nftables.TypeInetService, DataType: nftables.TypeInetService}
		elements := make([]nftables.SetElement, len(pairs))
		for i, p := range pairs {
			elements[i] = nftables.SetElement{Key: portBytes(p.host), Val: portBytes(p.container)}
		}
		if err := conn.AddSet(set, elements); err != nil {
			return nil, err
		}
		return []expr.Any{destinationPort(), &expr.Lookup{SourceRegister: 1, DestRegister: portRegister, IsDestRegSet: true, SetName: set.Name, SetID: set.ID}}, nil
	}
}

// dnat sends a packet to an address, and to the port in portRegister.
func dnat(a netip.Addr) part {
	family := uint32(unix.NFPROTO_IPV6)
	if a.Is4() {
		family = unix.NFPROTO_IPV4
	}
	return exprs(&expr.Immediate{Register: 1, Data: a.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: family, RegAddrMin: 1, RegProtoMin: portRegister, Specified: true})
}
