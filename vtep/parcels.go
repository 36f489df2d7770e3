package vtep

import "net/netip"

// SendParcel sends a few hundred bytes to a node on the path that frames take, without blocking. They are authenticated with the keys of
// SetProbeKeys, and not encrypted. A parcel may be lost or replayed, and needs a path that answers probes.
func (v *VTEP) SendParcel(peer netip.Addr, content []byte) {
	if v.peers.Prober != nil {
		v.peers.Prober.SendParcel(peer, content)
	}
}

// OnParcel makes the VTEP call f with the parcels of nodes. f must not block.
func (v *VTEP) OnParcel(f func(peer netip.Addr, content []byte)) {
	if v.peers.Prober != nil {
		v.peers.Prober.OnParcel(f)
	}
}
