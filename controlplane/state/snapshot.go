package state

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/google/btree"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Frozen is a point-in-time snapshot of the state. Later commands do not affect it. It shares memory with the state and
// pins that memory until it is released or garbage collected.
type Frozen struct {
	header    *statev1.SnapshotHeader
	cursors   *statev1.Cursors // nil in a public snapshot, like pools, secrets and requests
	secrets   *statev1.Secrets
	nodes     *btree.BTreeG[*node]
	networks  *btree.BTreeG[*network]
	pools     []*statev1.Pool
	endpoints *btree.BTreeG[*endpoint]
	policies  *btree.BTreeG[*policy]
	requests  []*statev1.AppliedRequest
}

// freeze takes a public snapshot. The caller must hold the write lock, because Clone modifies a tree's copy-on-write
// metadata.
func (c *content) freeze() *Frozen {
	return &Frozen{
		header: &statev1.SnapshotHeader{
			Version: c.clusterVersion, ClusterId: c.clusterID, Index: c.index, Previous: c.index, Settings: c.settings.stored(),
		},
		nodes:     c.nodes.Clone(),
		networks:  c.networks.Clone(),
		endpoints: c.byID.Clone(),
		policies:  c.policies.Clone(),
	}
}

// Snapshot returns the full state, including the secrets, for other managers and for backups. Its cost depends on the
// number of networks and cached requests, not endpoints.
func (s *Store) Snapshot() *Frozen {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.c.freeze()
	f.header.Index = s.applied
	f.cursors, f.pools = s.c.alloc.cursors()
	f.secrets = s.secrets
	f.requests = slices.Clone(s.requests.queue)
	return f
}

// PublicSnapshot returns the state without secrets, for Replica.Load. Stores and replicas at the same Index write the
// same bytes.
func (s *Store) PublicSnapshot() *Frozen {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.c.freeze()
}

// Release drops the references to shared memory. WriteTo fails afterwards.
func (f *Frozen) Release() { *f = Frozen{} }

// WriteTo writes the snapshot as length-delimited statev1.Snapshot messages. It makes one write per record, so w should
// be buffered. The order is header, cursors, secrets, nodes, each network with its pool, endpoints, policies, requests,
// and the trailer with the checksum. It returns the number of bytes written.
func (f *Frozen) WriteTo(w io.Writer) (int64, error) {
	if f.header == nil {
		return 0, errors.New("write a snapshot of the state: it was released; take another one")
	}
	p := &partWriter{w: w, sum: sha256.New()}
	p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Header{Header: f.header}})
	p.parts = 0 // the header does not count
	if f.cursors != nil {
		p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Cursors{Cursors: f.cursors}})
	}
	if f.secrets != nil {
		p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Secrets{Secrets: f.secrets}})
	}
	f.nodes.Ascend(func(n *node) bool {
		return p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Node{Node: n.msg}})
	})
	i := 0
	f.networks.Ascend(func(n *network) bool {
		ok := p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Network{Network: n.msg}})
		if ok && f.pools != nil {
			ok = p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Pool{Pool: f.pools[i]}})
			i++
		}
		return ok
	})
	f.endpoints.Ascend(func(e *endpoint) bool {
		return p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Endpoint{Endpoint: e.message()}})
	})
	f.policies.Ascend(func(x *policy) bool {
		return p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Policy{Policy: x.msg}})
	})
	for _, r := range f.requests {
		p.write(&statev1.Snapshot{Part: &statev1.Snapshot_Request{Request: r}})
	}
	p.write(trailer(p.parts, p.sum))
	if p.err != nil {
		return p.n, fmt.Errorf("write a snapshot of the state: %w", p.err)
	}
	return p.n, nil
}

// trailer returns the final part of a snapshot, with the part count and the checksum.
func trailer(parts uint64, sum hash.Hash) *statev1.Snapshot {
	return &statev1.Snapshot{Part: &statev1.Snapshot_Trailer{Trailer: &statev1.SnapshotTrailer{Parts: parts, Sha256: sum.Sum(nil)}}}
}

// partWriter writes parts until there is an error.
type partWriter struct {
	w       io.Writer
	sum     hash.Hash
	parts   uint64
	n       int64
	scratch []byte
	err     error
}

// write writes one part and reports whether all writes so far succeeded.
func (p *partWriter) write(m *statev1.Snapshot) bool {
	if p.err != nil {
		return false
	}
	p.scratch, p.err = appendPart(p.scratch[:0], m)
	if p.err != nil {
		return false
	}
	p.sum.Write(p.scratch)
	n, err := p.w.Write(p.scratch)
	p.n += int64(n)
	p.parts++
	p.err = err
	return err == nil
}

// appendPart appends a length-prefixed part in deterministic encoding.
func appendPart(b []byte, m *statev1.Snapshot) ([]byte, error) {
	opts := proto.MarshalOptions{Deterministic: true}
	b = protowire.AppendVarint(b, uint64(opts.Size(m)))
	opts.UseCachedSize = true
	return opts.MarshalAppend(b, m)
}
