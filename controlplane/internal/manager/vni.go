package manager

import (
	"hash/crc32"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// The range of automatic VNIs when other programs share the VXLAN port. Both the state and Docker Swarm allocate upward
// from 4096. Swarm would need ten million networks to reach this range.
const (
	firstSharedVNI = 10_000_000
	sharedVNIs     = 6_000_000
)

// avoidForeignVNIs chooses the VNI of a new network if the command leaves that open and other programs use this host's
// VXLAN port. Every node that the command passes calls it, from the one that asks to the leader. The command then looks
// like one with an explicit VNI, which managers of every release can apply.
//
// The choice depends on the command's random seed. So concurrent requests do not compete for one VNI, and the VNI of
// a removed network is unlikely to come back while some node still knows it.
func (m *Manager) avoidForeignVNIs(c *statev1.Command) {
	create := c.GetCreateNetwork()
	if create == nil || create.Vni != 0 || m.ForeignVNIs == nil {
		return
	}
	foreign := m.ForeignVNIs(m.Peers.Self.VXLANPort)
	if len(foreign) == 0 && create.Docker == nil && !create.Ingress { // Docker may create an overlay network at any time
		return
	}
	taken := map[uint32]bool{}
	for _, vni := range foreign {
		taken[vni] = true
	}
	for _, n := range m.Peers.Newest().Networks() {
		taken[n.Vni] = true
	}
	offset := crc32.ChecksumIEEE(c.Seed) % sharedVNIs
	for taken[firstSharedVNI+offset] {
		offset = (offset + 1) % sharedVNIs
	}
	create.Vni = firstSharedVNI + offset
}
