package state

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strconv"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// nodesDigest is the key of the nodes in Digest. It is not a valid VNI.
const nodesDigest = 0

// Digest returns a hash of each network and its endpoints by VNI, and a hash of the nodes at key 0. The hashes do not
// depend on insertion order. Different contents collide with a probability of 2^-64. The cost depends on the number of
// networks, not endpoints.
func (t *Tables) Digest() map[uint32]uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	out := make(map[uint32]uint64, len(t.c.segments)+1)
	if t.c.nodes.Len() > 0 {
		out[nodesDigest] = t.c.nodeSum
	}
	for _, seg := range t.c.segments {
		out[seg.net.msg.Vni] = seg.sum
	}
	return out
}

// Position atomically returns the index and the sum of all hashes in Digest. Replicas with the same index and different
// sums have diverged. Separate calls to Index and Digest could race with a change.
func (t *Tables) Position() (index, sum uint64) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.index, t.c.totalSum()
}

func (c *content) totalSum() uint64 {
	sum := c.nodeSum
	for _, seg := range c.segments {
		sum += seg.sum // order does not matter
	}
	return sum
}

// Record digests are summed modulo 2^64, which is commutative and reversible. Each is the first 64 bits of the SHA-256
// of a custom encoding, because protobuf encoding is not stable across versions. Variable-length parts are
// length-prefixed, so the encoding is unambiguous.

// form is the canonical encoding of a record for hashing.
type form []byte

func (f form) number(n uint64) form { return binary.BigEndian.AppendUint64(f, n) }
func (f form) text(s string) form   { return append(f.number(uint64(len(s))), s...) }
func (f form) texts(list []string) form {
	f = f.number(uint64(len(list)))
	for _, s := range list {
		f = f.text(s)
	}
	return f
}

func (f form) time(t *timestamppb.Timestamp) form {
	return f.number(uint64(t.GetSeconds())).number(uint64(t.GetNanos()))
}

// later appends the name and value of a field that was added after cluster version 1. It skips an empty field, so that
// the digest matches on nodes that do not know the field.
func (f form) later(name string, values ...string) form {
	if !slices.ContainsFunc(values, func(s string) bool { return s != "" }) {
		return f
	}
	return f.text(name).texts(values)
}

func (f form) sum() uint64 {
	sum := sha256.Sum256(f)
	return binary.BigEndian.Uint64(sum[:])
}

// digestOfVersion hashes the cluster version. Version 1 hashes to 0, because the first release had no versions.
func digestOfVersion(version uint32) uint64 {
	if version == firstVersion {
		return 0
	}
	return make(form, 0, 32).text("rules").number(uint64(version)).sum()
}

func (n *node) digest() uint64 {
	m := n.msg
	return make(form, 0, 512).text("node").number(n.id).text(m.Name).number(uint64(m.Role)).number(uint64(m.Availability)).
		texts(m.Addresses).number(uint64(m.ControlPort)).number(uint64(m.GossipPort)).number(uint64(m.VxlanPort)).
		text(string(m.PublicKey)).number(m.Index).time(m.Joined).
		later("behind NAT", yes(m.BehindNat)).later("relay", some(uint32(m.Relay))).later("DNS name", m.DnsName).sum()
}

func (n *network) digest() uint64 {
	m := n.msg
	return make(form, 0, 256).text("network").number(n.id).text(m.Name).number(uint64(m.Vni)).texts(m.Subnets).texts(m.Gateways).
		number(uint64(m.Mtu)).number(uint64(m.Mss)).number(m.Index).time(m.Created).
		later("way out", yes(m.WayOut)).later("metadata", yes(m.Metadata)).
		later("flood rate", some(m.FloodRate)).later("encrypted", yes(m.Encrypted)).
		later("service addresses", yes(m.ServiceAddresses)).later("ingress", yes(m.Ingress)).docker(m.Docker).sum()
}

func (e *endpoint) digest() uint64 {
	f := make(form, 0, 192).text("endpoint").number(e.id).number(e.network).number(e.node).text(e.name).
		number(uint64(e.ip4)).number(e.mac.Uint64()).number(e.generation).number(e.index)
	f = append(f, e.ip6[:]...)
	if e.leased {
		f = f.number(uint64(e.leaseSeconds)).number(uint64(e.leaseNanos))
	}
	return f.later("aliases", e.aliases.list()...).later("host", yes(e.host)).later("spare", yes(e.spare)).
		later("allowed", e.rights.granted().list()...).later("macs", e.rights.granted().macs).
		later("router", yes(e.rights.granted().router)).workload(e.workload).sum()
}

// yes encodes a boolean for form.later; false is empty.
func yes(b bool) string {
	if b {
		return "yes"
	}
	return ""
}

// some encodes a number for form.later; 0 is empty.
func some(n uint32) string {
	if n == 0 {
		return ""
	}
	return strconv.FormatUint(uint64(n), 10)
}

// derive derives a pseudorandom number from a command's seed, purpose and attempt. It also hashes the log index, so
// that a reused seed gives a new result.
func derive(seed []byte, index uint64, purpose string, attempt int) uint64 {
	return make(form, 0, 64).text("overlayd " + purpose).number(index).number(uint64(attempt)).text(string(seed)).sum()
}
