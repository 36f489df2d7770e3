package state

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Errors of Replica.Apply. The replica is unchanged and must catch up from a manager.
var (
	// ErrGap means that earlier batches are missing.
	ErrGap = errors.New("batches are missing before this one: get them, or a snapshot, from a manager")

	// ErrDiverged means that the batch belongs to a different history, for example after a restore. It also matches
	// ErrGap (errors.Is), because both require a sync. Only a snapshot fixes it.
	ErrDiverged error = divergence{}

	// ErrUnknown means that a batch has an unknown kind of change. A snapshot may help if this node supports its
	// cluster version.
	ErrUnknown = errors.New("it has a change that this node does not know: upgrade overlayd on this node")
)

type divergence struct{}

func (divergence) Error() string {
	return "this node's replica has diverged from the batch's history: get a snapshot from a manager"
}

func (divergence) Is(target error) bool { return target == ErrGap }

// Replica holds the public state on one node. Create it with NewReplica. It is safe for concurrent use.
//
// It validates its input but does not authenticate it. The caller must verify signatures.
type Replica struct{ Tables }

// NewReplica returns an empty replica. The first batch or snapshot sets its cluster ID.
func NewReplica() *Replica { return &Replica{Tables{c: newContent(nil)}} }

// Clear empties the replica and resets its cluster ID.
func (r *Replica) Clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.c = newContent(nil)
}

// Apply applies one batch. It returns false and no error if the replica already has the batch. After an error, such as
// ErrGap or ErrDiverged, the replica is unchanged. Apply does not retain b.
func (r *Replica) Apply(b *statev1.Batch) (applied bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.c
	fail := func(err error) (bool, error) {
		return false, fmt.Errorf("apply the batch from index %d to %d to the replica at index %d: %w",
			b.GetPrevious(), b.GetIndex(), c.index, err)
	}
	switch _, bad := parseID("cluster_id", b.GetClusterId()); {
	case bad != nil:
		return fail(bad.err())
	case c.clusterID != "" && b.ClusterId != c.clusterID:
		return fail(fmt.Errorf("it belongs to cluster %s, and the replica to cluster %s: check its sender", b.ClusterId, c.clusterID))
	case b.Previous >= b.Index || len(b.Deltas) == 0:
		return fail(errors.New("the batch is empty or does not advance the index: check its sender"))
	case b.Index <= c.index:
		return false, nil
	case b.Previous > c.index:
		return fail(ErrGap)
	case b.Previous < c.index:
		return fail(ErrDiverged)
	}
	var undo []func()
	for i, d := range b.Deltas {
		back, err := c.applyDelta(d, b.Index)
		if err != nil {
			for _, back := range slices.Backward(undo) {
				back()
			}
			return fail(fmt.Errorf("deltas[%d]: %w", i, err))
		}
		undo = append(undo, back)
	}
	c.clusterID, c.index = b.ClusterId, b.Index
	return true, nil
}

// applyDelta makes one change and returns a function that reverts it.
func (c *content) applyDelta(d *statev1.Delta, index uint64) (undo func(), err error) {
	if d.GetIndex() != index {
		return nil, fmt.Errorf("its index is %d: it belongs to another batch", d.GetIndex())
	}
	set := 0
	present := []bool{
		d.Network != nil, d.RemovedNetwork != "",
		d.Node != nil, d.RemovedNode != "",
		d.Endpoint != nil, d.RemovedEndpoint != "",
		d.Policy != nil, d.RemovedPolicy != nil,
		d.Rules != 0, d.Settings != nil,
	}
	for _, is := range present {
		if is {
			set++
		}
	}
	switch {
	case set == 0:
		return nil, ErrUnknown
	case set > 1:
		return nil, fmt.Errorf("it has %d changes, not one: check its sender", set)
	case d.Network != nil:
		return applyRecord("network", d.Network, index, parseNetwork, c.networkConflict, c.putNetwork, c.dropNetwork)
	case d.Node != nil:
		return applyRecord("node", d.Node, index, parseNode, c.nodeConflict, c.putNode, c.dropNode)
	case d.Endpoint != nil:
		return applyRecord("endpoint", d.Endpoint, index, parseEndpoint, c.whole, c.putEndpoint, c.dropEndpoint)
	case d.Policy != nil:
		return applyRecord("policy", d.Policy, index, parsePolicy, func(*policy) *refusal { return nil }, c.putPolicy, c.dropPolicy)
	case d.RemovedPolicy != nil:
		return c.applyPolicyRemoval(d.RemovedPolicy)
	case d.Rules != 0:
		return c.applyVersion(d.Rules)
	case d.Settings != nil:
		return c.putSettings(settingsOf(d.Settings)), nil
	}
	return c.applyRemoval(d)
}

// diverged returns the error for a valid record that conflicts with the replica.
func diverged(bad *refusal) error { return fmt.Errorf("%w: %w", bad.err(), ErrDiverged) }

// applyRecord is applyDelta for the record m, which is in a field of a delta.
func applyRecord[M interface{ GetIndex() uint64 }, R any](field string, m M, index uint64,
	parse func(M) (*R, *refusal), conflict func(*R) *refusal, put func(*R) (old *R), drop func(*R)) (undo func(), err error) {
	r, bad := parse(m)
	if bad != nil {
		return nil, bad.under(field).err()
	}
	if m.GetIndex() != index {
		return nil, fmt.Errorf("index: it is %d in the batch of %d", m.GetIndex(), index)
	}
	if bad := conflict(r); bad != nil {
		return nil, diverged(bad.under(field))
	}
	if old := put(r); old != nil {
		return func() { put(old) }, nil
	}
	return func() { drop(r) }, nil
}

func (c *content) applyRemoval(d *statev1.Delta) (func(), error) {
	field, text := "removed_network", d.RemovedNetwork
	switch {
	case d.RemovedNode != "":
		field, text = "removed_node", d.RemovedNode
	case d.RemovedEndpoint != "":
		field, text = "removed_endpoint", d.RemovedEndpoint
	}
	id, bad := parseID(field, text)
	if bad != nil {
		return nil, bad.err()
	}
	switch field {
	case "removed_network":
		if seg := c.segments[id]; seg != nil && seg.endpoints == 0 {
			c.dropNetwork(seg.net)
			return func() { c.putNetwork(seg.net) }, nil
		}
	case "removed_node":
		if n := c.node(id); n != nil && len(slices.Collect(c.onNode(id))) == 0 {
			c.dropNode(n)
			return func() { c.putNode(n) }, nil
		}
	default:
		if e := c.endpoint(id); e != nil {
			c.dropEndpoint(e)
			return func() { c.putEndpoint(e) }, nil
		}
	}
	return nil, diverged(invalid(field, "%s does not exist, or has endpoints", text))
}

// Load replaces the replica with a snapshot from Store.PublicSnapshot or Replica.WriteTo. It reads until EOF and
// returns the resulting deltas, removals first. It accepts an older snapshot, because the managers may have restored a
// backup, so the caller must trust the source. It rejects a snapshot from another cluster. After an error, such as
// ErrDamaged or a *VersionError, the replica is unchanged.
func (r *Replica) Load(in io.Reader) ([]*statev1.Delta, error) {
	x, err := readSnapshot(in, true)
	if err != nil {
		return nil, fmt.Errorf("load a snapshot into the replica: %w", err)
	}
	deltas, err := r.become(x.content, difference)
	if err != nil {
		return nil, fmt.Errorf("load a snapshot into the replica: %w", err)
	}
	return deltas, nil
}

// Read is like Load, without the cost of the deltas.
func (r *Replica) Read(in io.Reader) error {
	x, err := readSnapshot(in, true)
	if err == nil {
		_, err = r.become(x.content, func(_, _ *content) []*statev1.Delta { return nil })
	}
	if err != nil {
		return fmt.Errorf("load a snapshot into the replica: %w", err)
	}
	return nil
}

// Adopt is like Load with the PublicSnapshot of a store in the same process. Records and trees are shared
// copy-on-write, so a manager holds most of them only once.
func (r *Replica) Adopt(s *Store) ([]*statev1.Delta, error) {
	s.mu.Lock()
	c := s.c.share()
	s.mu.Unlock()
	deltas, err := r.become(c, difference)
	if err != nil {
		return nil, fmt.Errorf("update the replica from the managers' state: %w", err)
	}
	return deltas, nil
}

// become replaces the content, and returns the deltas from the old one to the new.
func (r *Replica) become(c *content, difference func(from, to *content) []*statev1.Delta) ([]*statev1.Delta, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.c.clusterID != "" && c.clusterID != r.c.clusterID {
		return nil, fmt.Errorf("it belongs to cluster %q, and the replica to cluster %q: check its sender", c.clusterID, r.c.clusterID)
	}
	deltas := difference(r.c, c)
	r.c = c
	return deltas, nil
}

// difference returns the deltas from one content to another.
func difference(from, to *content) []*statev1.Delta {
	var out []*statev1.Delta
	add := func(d *statev1.Delta) bool {
		d.Index = to.index
		out = append(out, d)
		return true
	}
	from.byID.Ascend(func(e *endpoint) bool {
		return to.byID.find(e) != nil || add(&statev1.Delta{RemovedEndpoint: formatID(e.id)})
	})
	from.networks.Ascend(func(n *network) bool {
		return to.networks.Has(n) || add(&statev1.Delta{RemovedNetwork: n.msg.Id})
	})
	from.nodes.Ascend(func(n *node) bool {
		return to.nodes.Has(n) || add(&statev1.Delta{RemovedNode: n.msg.Id})
	})
	to.nodes.Ascend(func(n *node) bool {
		old, _ := from.nodes.Get(n)
		return old != nil && proto.Equal(old.msg, n.msg) || add(&statev1.Delta{Node: proto.CloneOf(n.msg)})
	})
	to.networks.Ascend(func(n *network) bool {
		old, _ := from.networks.Get(n)
		return old != nil && proto.Equal(old.msg, n.msg) || add(&statev1.Delta{Network: proto.CloneOf(n.msg)})
	})
	to.byID.Ascend(func(e *endpoint) bool {
		old := from.byID.find(e)
		return old != nil && *old == *e || add(&statev1.Delta{Endpoint: e.message()})
	})
	return append(out, policyDifference(from, to)...)
}

// WriteTo writes the replica in the format of PublicSnapshot, for Load. It returns the number of bytes written.
func (r *Replica) WriteTo(w io.Writer) (int64, error) { return r.Freeze().WriteTo(w) }

// Freeze returns the present content, which later changes do not affect.
func (r *Replica) Freeze() *Frozen {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.c.freeze()
}
