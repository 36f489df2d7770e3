package nexthop

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// protected returns an error if an IPsec policy covers packets between local and peer, in either direction, because
// packets that a program redirects bypass the policies.
func (s *Survey) protected(local, peer netip.Addr) error {
	family := netlink.FAMILY_V6
	if peer.Is4() {
		family = netlink.FAMILY_V4
	}
	all, known := s.policy[family]
	if !known {
		var err error
		all, err = nldump.IPsecPolicies(family)
		switch {
		case errors.Is(err, unix.EPROTONOSUPPORT), errors.Is(err, unix.EOPNOTSUPP),
			errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.EAFNOSUPPORT):
			// A kernel without IPsec.
		case err != nil:
			return fmt.Errorf("asking for IPsec policies: %w", err)
		}
		s.policy[family] = all
	}
	if protects(all, netlink.XFRM_DIR_OUT, local, peer, s.port()) || protects(all, netlink.XFRM_DIR_IN, peer, local, s.port()) {
		return needsSocket(slowpath.IPsec, "an IPsec policy covers traffic between %v and %v", local, peer)
	}
	return nil
}

// protects reports whether the highest-priority matching policy for a direction transforms or blocks the datagrams.
// Among policies of equal priority, the strictest wins.
func protects(all []netlink.XfrmPolicy, dir netlink.Dir, from, to netip.Addr, port uint16) bool {
	var first *netlink.XfrmPolicy
	for i := range all {
		p := &all[i]
		if p.Dir != dir || !covers(p, from, to, port) {
			continue
		}
		if first == nil || p.Priority < first.Priority || p.Priority == first.Priority && strict(p) {
			first = p
		}
	}
	return first != nil && strict(first)
}

// strict reports whether a policy transforms or blocks what it covers.
func strict(p *netlink.XfrmPolicy) bool {
	return p.Action == netlink.XFRM_POLICY_BLOCK || len(p.Tmpls) > 0
}

// covers reports whether a policy may match VXLAN datagrams between two addresses. A strict policy is assumed to match
// all ports, because its port mask is unknown.
func covers(p *netlink.XfrmPolicy, from, to netip.Addr, port uint16) bool {
	switch {
	case p.Src != nil && !p.Src.Contains(from.WithZone("").AsSlice()), p.Dst != nil && !p.Dst.Contains(to.WithZone("").AsSlice()):
		return false
	case p.Proto != 0 && uint8(p.Proto) != header.ProtoUDP:
		return false
	case p.Ifid != 0: // applies only to an XFRM interface
		return false
	case p.Mark != nil && p.Mark.Value&p.Mark.Mask != 0: // datagrams have no mark
		return false
	}
	coversAllFlows := p.SrcPort == 0 && p.Ifindex == 0 && (p.DstPort == 0 || p.DstPort == int(port))
	return strict(p) || coversAllFlows
}
