package gossip

import (
	"encoding/binary"
	"encoding/hex"
)

// Digest describes the state of a node in a few bytes.
type Digest struct {
	Index uint64 // index of the last applied change
	Sum   uint64 // content hash; equal on nodes with the same index
}

// aheadOf reports whether d is newer than ours or has diverged from it. With equal indexes and different sums, neither
// node knows which one is wrong.
func (d Digest) aheadOf(ours Digest) bool {
	return d.Index > ours.Index || d.Index == ours.Index && d.Sum != ours.Sum
}

// A claim is a digest with its node and cluster. It travels on acknowledgements, in push/pull and in announcements.
// Format, big-endian:
//
//	0   1  version, 1
//	1   8  cluster
//	9   8  node
//	17  8  index
//	25  8  sum
type claim struct {
	cluster, node [8]byte
	digest        Digest
}

const (
	claimVersion = 1
	claimLen     = 33
)

func (c claim) append(b []byte) []byte {
	b = append(b, claimVersion)
	b = append(b, c.cluster[:]...)
	b = append(b, c.node[:]...)
	b = binary.BigEndian.AppendUint64(b, c.digest.Index)
	return binary.BigEndian.AppendUint64(b, c.digest.Sum)
}

// parseClaim rejects other versions and lengths. A new version must use another message type until all nodes support
// it.
func parseClaim(b []byte) (c claim, ok bool) {
	if len(b) != claimLen || b[0] != claimVersion {
		return c, false
	}
	copy(c.cluster[:], b[1:])
	copy(c.node[:], b[9:])
	c.digest = Digest{Index: binary.BigEndian.Uint64(b[17:]), Sum: binary.BigEndian.Uint64(b[25:])}
	return c, true
}

func (c claim) nodeID() string { return hex.EncodeToString(c.node[:]) }
