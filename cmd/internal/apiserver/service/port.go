package service

import (
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/internal/kernel/vxlans"
)

// PortHost is a host that knows who uses its UDP ports. On any other host, the node keeps the VXLAN port of its
// configuration.
type PortHost interface {
	// CheckPort returns why this host could not forward on a port, if it advertised these addresses.
	CheckPort(addresses []netip.Addr, port uint16) error
	// ForeignDevices returns the kernel VXLAN devices of other programs on a port.
	ForeignDevices(port uint16) []vxlans.Device
}

// vniWarnings warns if another program on this host uses a VNI on the cluster's port.
func (s *Service) vniWarnings(network string, vni uint32) []string {
	host, able := s.host.(PortHost)
	if !able {
		return nil
	}
	port := s.cp.VXLANPort()
	for _, d := range host.ForeignDevices(port) {
		if d.VNI == vni {
			return []string{fmt.Sprintf("%s also uses VNI %d on UDP port %d, so frames can reach the wrong network: "+
				"remove %s and create it without --vni", d.Owner, vni, port, network)}
		}
	}
	return nil
}
