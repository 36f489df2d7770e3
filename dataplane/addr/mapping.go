package addr

import "net/netip"

// Mapping places a station behind a VTEP in the network VNI. IPs holds the station's addresses, if known. The control
// plane fills the forwarding tables with Mappings.
type Mapping struct {
	VNI    VNI
	MAC    MAC
	IPs    []netip.Addr
	VTEP   netip.Addr
	Permit Permit // isolated networks only
}
