package tables

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// These functions copy the current state of the forwarding tables, so their order does not matter. Tables.mu is held.

// notRouted are sources that no router may forward, beside those that the programs never accept.
var notRouted = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}

func flagIf(is bool, flag uint32) uint32 {
	if is {
		return flag
	}
	return 0
}

func (n *Network) writeNetwork() error {
	f, host := n.fwd, n.target.Relay == 0
	if !n.filled || f.MTU() <= 0 || f.Sealed {
		return n.entry.delete(n.vni)
	}
	return n.entry.set(n.vni, network{
		Flags: flagIf(f.Isolate, isolated) | flagIf(f.Learning, learning) | flagIf(f.AllowNested, nested) |
			flagIf(host, onHost) | flagIf(n.down.Load(), tapDown) | flagIf(n.failed == nil, complete),
		Device: uint32(cmp.Or(n.target.Relay, n.target.TAP)), TAP: uint32(n.target.TAP),
		MTU: uint32(f.MTU()), MSS: cmp.Or(uint32(f.MSS()), noLimit), MAC: f.LocalMAC,
	})
}

func (n *Network) writeStation(mac addr.MAC) error {
	key := stationKey{VNI: n.vni, MAC: mac}
	tally := func(by int) {
		if s, has := n.stations.has[key]; has {
			n.behind[s.Peer] += by
			if n.behind[s.Peer] == 0 {
				delete(n.behind, s.Peer)
			}
		}
	}
	tally(-1)
	defer tally(1)
	id, known := n.fwd.FDB.Lookup(mac)
	if n.fwd.Isolate {
		id, known = n.fwd.FDB.LookupStatic(mac)
	}
	if !known || mac.IsMulticast() {
		return n.stations.delete(key)
	}
	if _, has := n.stations.has[key]; !has && n.stations.used >= maxLearned {
		if _, static := n.fwd.FDB.LookupStatic(mac); !static {
			return errFull
		}
	}
	s := station{Peer: peerOf(id), Flags: flagIf(n.fwd.Isolate && mac == n.fwd.GatewayMAC, sharedGateway)}
	if port := n.portOf[mac]; port != nil && s.Peer == local {
		s.Port, s.Flags = uint32(port.Device), s.Flags|flagIf(port.Router, router)
		s.Mark = s.Port
		if port.Filtered {
			s.Mark, s.Flags = uint32(port.PolicyPort)|markTAP, s.Flags|filtered
		}
	} else if n.fwd.Sealed && s.Peer != local {
		s.Port = uint32(n.target.TAP)
	}
	s.Flags |= flagIf(s.Port != 0 && n.filtered > 0 && n.fwd.Isolate, shortcut) // a bridge that learns has to see all packets
	return n.stations.set(key, s)
}

func (n *Network) writeAddress(ip netip.Addr) error {
	key := addressKey{n.vni, ip.As16()}
	mac, known := n.fwd.Neighbors.Lookup(ip)
	if !known && !n.fwd.Isolate && slices.Contains(n.own, ip) {
		mac, known = n.fwd.LocalMAC, true // for checkFinal
	}
	if !known {
		return n.addresses.delete(key)
	}
	return n.addresses.set(key, owner{MAC: mac})
}

func (n *Network) writeMembers() error {
	want := map[memberKey]uint32{}
	for _, id := range n.fwd.Members() {
		want[memberKey{n.vni, peerOf(id)}] = 0
	}
	return n.members.replace(want)
}

func (n *Network) writePermits() error {
	key := func(mac addr.MAC, p netip.Prefix) permitKey {
		return permitKey{
			Bits: uint32(permitBits - p.Addr().BitLen() + p.Bits()), VNI: n.vni, MAC: mac,
			Six: uint16(flagIf(p.Addr().Is6(), 1)), IP: p.Masked().Addr().As16(),
		}
	}
	want, routers := map[permitKey]uint32{}, false
	for mac, permit := range n.fwd.Permits() {
		for _, p := range permit.Addresses {
			want[key(mac, p)] = permitAddress
		}
		if permit.Router {
			want[permitKey{Bits: permitStationBits, VNI: n.vni, MAC: mac}], routers = permitRouter, true
		}
	}
	if routers { // the exceptions come first, and without them no router is permitted
		for _, p := range slices.Concat(n.fwd.Subnets, notRouted) {
			want[key(addr.MAC{}, p)] = permitRefused
			if err := n.permits.set(key(addr.MAC{}, p), permitRefused); err != nil {
				return cmp.Or(n.permits.replace(nil), err)
			}
		}
	}
	return n.permits.replace(want)
}
