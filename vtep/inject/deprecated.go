package inject

import "net/netip"

// Outgoing returns how datagrams from local to peer leave. The error says why superframes cannot be injected there:
// the device does not segment tunnelled packets, with outer checksums if checksum is set; it is not Ethernet; or the
// route depends on more than the addresses.
func (s *Survey) Outgoing(local, peer netip.Addr, checksum bool) (Way, error) {
	way, err := s.Direct(local, peer)
	if err != nil {
		return way, err
	}
	return way, s.Segments(way, checksum)
}
