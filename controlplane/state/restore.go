package state

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// ErrDamaged means that a snapshot is corrupt.
var ErrDamaged = errors.New("the snapshot is damaged: take another copy of it, or get the state from another manager")

// maxPart limits the size of a snapshot part, in bytes. Valid parts are far smaller.
const maxPart = 1 << 20

// The sections of a snapshot, in their required order.
const (
	placeHeader = iota
	placeCursors
	placeSecrets
	placeNodes
	placeNetworks // and pools
	placeEndpoints
	placePolicies
	placeRequests
	placeTrailer
)

// partReader reads the parts of a snapshot and checks their integrity and order.
type partReader struct {
	r     *bufio.Reader
	sum   hash.Hash
	parts uint64 // parts read so far
	place int
	buf   []byte // holds the last part
}

func newPartReader(r io.Reader) *partReader {
	return &partReader{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
}

// damaged wraps ErrDamaged with details.
func damaged(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), ErrDamaged)
}

// raw returns the next part with its length. The next call overwrites it.
func (p *partReader) raw() (part, body []byte, err error) {
	size, err := p.size()
	if err != nil {
		return nil, nil, err
	}
	p.buf = protowire.AppendVarint(p.buf[:0], size)
	start := len(p.buf)
	p.buf = append(p.buf, make([]byte, size)...)
	_, err = io.ReadFull(p.r, p.buf[start:])
	return p.buf, p.buf[start:], err
}

// size reads the length of the next part.
func (p *partReader) size() (uint64, error) {
	var size uint64
	for shift := 0; ; shift += 7 {
		b, err := p.r.ReadByte()
		if err != nil {
			return 0, err
		}
		size |= uint64(b&0x7f) << shift
		if size > maxPart || b >= 0x80 && shift > 21 {
			return 0, damaged("part %d is too large", p.parts)
		}
		if b < 0x80 {
			return size, nil
		}
	}
}

// next returns the next part, or nil at the trailer.
func (p *partReader) next() (*statev1.Snapshot, error) {
	part, body, err := p.raw()
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return nil, damaged("it ends after %d parts, without its trailer", p.parts)
	case err != nil:
		return nil, err
	}
	m := new(statev1.Snapshot)
	if err := proto.Unmarshal(body, m); err != nil {
		return nil, damaged("part %d cannot be decoded", p.parts)
	}
	place := placeOf(m)
	switch {
	case place < 0:
		return nil, damaged("part %d is of an unknown kind", p.parts)
	case place < p.place, (place == placeHeader) != (p.parts == 0), place == p.place && place < placeNodes && p.parts > 0:
		return nil, damaged("part %d is out of place", p.parts)
	}
	p.place = place
	if place != placeTrailer {
		p.sum.Write(part)
		p.parts++
		return m, nil
	}
	want, err := appendPart(nil, trailer(p.parts-1, p.sum))
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(part, want) {
		return nil, damaged("its checksum is wrong")
	}
	if _, err := p.r.ReadByte(); err == nil {
		return nil, damaged("it has data after its trailer")
	} else if !errors.Is(err, io.EOF) {
		return nil, err
	}
	return nil, nil
}

// newer returns the error for a snapshot whose header has an unsupported version. Only the checksum distinguishes that
// from a corrupt header, so newer reads the remaining parts without decoding them.
func (p *partReader) newer(version uint32) error {
	part, body, err := p.raw()
	for err == nil {
		_, err = p.r.Peek(1)
		if err != nil {
			break
		}
		p.sum.Write(part)
		p.parts++
		part, body, err = p.raw()
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	last := new(statev1.Snapshot)
	decoded := proto.Unmarshal(body, last) == nil
	trailer := last.GetTrailer()
	if !decoded || trailer.GetParts() != p.parts-1 || !bytes.Equal(trailer.GetSha256(), p.sum.Sum(nil)) {
		return damaged("its checksum is wrong")
	}
	return &VersionError{What: "the snapshot", Needs: version}
}

// placeOf returns -1 for a part of an unknown kind.
func placeOf(m *statev1.Snapshot) int {
	switch m.Part.(type) {
	case *statev1.Snapshot_Header:
		return placeHeader
	case *statev1.Snapshot_Cursors:
		return placeCursors
	case *statev1.Snapshot_Secrets:
		return placeSecrets
	case *statev1.Snapshot_Node:
		return placeNodes
	case *statev1.Snapshot_Network, *statev1.Snapshot_Pool:
		return placeNetworks
	case *statev1.Snapshot_Endpoint:
		return placeEndpoints
	case *statev1.Snapshot_Policy:
		return placePolicies
	case *statev1.Snapshot_Request:
		return placeRequests
	case *statev1.Snapshot_Trailer:
		return placeTrailer
	}
	return -1
}

// restored is a decoded snapshot.
type restored struct {
	*content
	header   *statev1.SnapshotHeader
	secrets  *statev1.Secrets
	cursors  bool
	requests *requests
	lastID   uint64 // ID of the previous record of this kind; records are sorted
	pools    int
}

// readSnapshot reads a complete snapshot. A public snapshot must have no manager-only parts. A full snapshot of a
// cluster must have all of them.
func readSnapshot(r io.Reader, public bool) (*restored, error) {
	var alloc *allocator
	if !public {
		alloc = newAllocator()
	}
	out := &restored{content: newContent(alloc), requests: newRequests()}
	p := newPartReader(r)
	for {
		place := p.place
		m, err := p.next()
		if err != nil {
			return nil, err
		}
		if m == nil {
			break
		}
		if p.place != place {
			out.lastID = 0
		}
		if bad := out.add(m, p.place); bad != nil {
			return nil, damaged("part %d: %v", p.parts-1, bad)
		}
		if v := out.header.Version; v > RulesVersion {
			return nil, p.newer(v)
		}
		if public && (p.place == placeCursors || p.place == placeSecrets || p.place == placeRequests) {
			return nil, damaged("part %d is for managers only", p.parts-1)
		}
	}
	return out, out.complete(public)
}

// complete runs the checks that need the whole snapshot.
func (x *restored) complete(public bool) error {
	hasContent := x.nodes.Len() > 0 || x.networks.Len() > 0 || x.secrets != nil || x.index > 0
	switch {
	case x.clusterID == "" && hasContent:
		return damaged("it names no cluster")
	case x.clusterID != "" && x.managers == 0:
		return damaged("it has no manager")
	case public:
		return nil
	case !x.cursors:
		return fmt.Errorf("it is a public snapshot, which lacks what managers need: use a snapshot or a backup of a manager")
	case x.clusterID != "" && x.secrets == nil:
		return damaged("it has no secrets")
	case x.pools != x.networks.Len():
		return damaged("it has %d pools for %d networks", x.pools, x.networks.Len())
	}
	return nil
}

// add validates and stores one part of the snapshot.
func (x *restored) add(m *statev1.Snapshot, place int) error {
	switch part := m.Part.(type) {
	case *statev1.Snapshot_Header:
		return x.addHeader(part.Header)
	case *statev1.Snapshot_Cursors:
		x.cursors = true
		if x.alloc == nil {
			return nil // refused by the caller
		}
		return x.alloc.restoreCursors(part.Cursors).under("cursors").err()
	case *statev1.Snapshot_Secrets:
		if bad := checkAllSecrets(part.Secrets); bad != nil {
			return bad.under("secrets").err()
		}
		if part.Secrets.Index > x.header.Index {
			return errors.New("secrets.index: it is newer than the snapshot")
		}
		x.secrets = mergeSecrets(nil, part.Secrets, part.Secrets.Index)
		return nil
	case *statev1.Snapshot_Node:
		return x.restoreNode(part.Node)
	case *statev1.Snapshot_Network:
		return x.restoreNetwork(part.Network)
	case *statev1.Snapshot_Pool:
		if x.alloc == nil || idOrZero(part.Pool.GetNetwork()) != x.lastID {
			return errors.New("pool.network: it does not match the preceding network")
		}
		x.pools++
		return x.alloc.restorePool(part.Pool).under("pool").err()
	case *statev1.Snapshot_Endpoint:
		return x.restoreEndpoint(part.Endpoint)
	case *statev1.Snapshot_Policy:
		return x.restorePolicy(part.Policy).under("policy").err()
	case *statev1.Snapshot_Request:
		return x.requests.restore(part.Request).under("request").err()
	}
	return fmt.Errorf("unknown kind at place %d", place)
}

func (x *restored) restoreNode(m *statev1.Node) error {
	n, bad := parseNode(m)
	if bad == nil {
		bad = x.nodeConflict(n)
	}
	if bad != nil {
		return bad.under("node").err()
	}
	x.putNode(n)
	return x.ordered("node", n.id, n.msg.Index)
}

func (x *restored) restoreNetwork(m *statev1.Network) error {
	n, bad := parseNetwork(m)
	if bad == nil {
		bad = x.networkConflict(n)
	}
	if bad != nil {
		return bad.under("network").err()
	}
	x.putNetwork(n)
	return x.ordered("network", n.id, n.msg.Index)
}

func (x *restored) restoreEndpoint(m *statev1.Endpoint) error {
	e, bad := parseEndpoint(m)
	if bad == nil {
		bad = x.whole(e)
	}
	if bad != nil {
		return bad.under("endpoint").err()
	}
	x.putEndpoint(e)
	return x.ordered("endpoint", e.id, e.index)
}

func (x *restored) addHeader(h *statev1.SnapshotHeader) error {
	x.header = h
	if h.Version > RulesVersion {
		return nil // the caller reports the version; skip the other checks
	}
	if h.ClusterId != "" {
		if _, bad := parseID("cluster_id", h.ClusterId); bad != nil {
			return bad.under("header").err()
		}
	}
	if h.Version == 0 || h.Previous > h.Index {
		return errors.New("header: its version or indexes are invalid")
	}
	x.clusterID, x.index = h.ClusterId, h.Previous
	x.setVersion(h.Version)
	x.putSettings(settingsOf(h.Settings))
	return nil
}

// ordered checks that records come sorted by ID, each once, and that none is newer than the snapshot.
func (x *restored) ordered(what string, id, index uint64) error {
	if id <= x.lastID {
		return fmt.Errorf("%s.id: %s is out of order", what, formatID(id))
	}
	if index > x.index {
		return fmt.Errorf("%s.index: %d is newer than the snapshot's index %d", what, index, x.index)
	}
	x.lastID = id
	return nil
}

// Restore replaces the state with a snapshot from Store.Snapshot. It reads r until EOF. After an error, such as
// ErrDamaged or a *VersionError, the state is unchanged. Restore produces no batch, so replicas must load a
// PublicSnapshot.
func (s *Store) Restore(r io.Reader) error {
	x, err := readSnapshot(r, false)
	if err != nil {
		return fmt.Errorf("restore the state from a snapshot: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.c, s.applied, s.secrets, s.requests, s.ring = x.content, x.header.Index, x.secrets, x.requests, ring{}
	return nil
}
