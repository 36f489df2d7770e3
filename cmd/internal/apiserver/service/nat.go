package service

import (
	"context"
	"fmt"
	"net/netip"
)

// BehindNAT returns the address of a NAT router through which the managers cannot reach this host, or the zero Addr.
func (s *Service) BehindNAT(ctx context.Context) netip.Addr {
	return s.cp.BehindNAT(ctx, func(a netip.Addr) bool {
		_, has := s.host.HasAddress(a)
		return has
	})
}

// natProblem returns the warning for a new node behind NAT, or "".
func (s *Service) natProblem(ctx context.Context) string {
	router := s.BehindNAT(ctx)
	if !router.IsValid() {
		return ""
	}
	self, _ := s.cp.Self()
	n := s.cp.Tables().Node(self)
	return fmt.Sprintf("this host is behind NAT: a manager sees it as %v and cannot connect to it, "+
		"so its containers may reach no other host: "+
		"forward UDP port %d, TCP port %d, and port %d for both from that address to this host, "+
		"and run `overlayctl node update --advertise %[1]v`; or connect the hosts by a VPN",
		router, n.GetVxlanPort(), n.GetControlPort(), n.GetGossipPort())
}
