package state

import (
	"cmp"
	"slices"
	"unicode/utf8"

	"github.com/google/btree"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Limits of policies.
const (
	maxPolicies = 10_000
	maxSpec     = 32 << 10 // bytes
)

// policy is an immutable record. Its spec is opaque here, so that replicas never disagree on how to parse it.
type policy struct{ msg *statev1.Policy }

func comparePolicies(a, b *policy) int {
	return cmp.Or(cmp.Compare(a.msg.Network, b.msg.Network), cmp.Compare(a.msg.Name, b.msg.Name))
}

func newPolicyTree() *btree.BTreeG[*policy] {
	return btree.NewG(degree, func(a, b *policy) bool { return comparePolicies(a, b) < 0 })
}

func (p *policy) digest() uint64 {
	return make(form, 0, 512).text("policy").text(p.msg.Network).text(p.msg.Name).text(p.msg.Spec).number(p.msg.Index).sum()
}

// removal returns the delta that removes the policy.
func (p *policy) removal(index uint64) *statev1.Delta {
	return &statev1.Delta{Index: index, RemovedPolicy: &statev1.Policy{Network: p.msg.Network, Name: p.msg.Name}}
}

// parsePolicy validates a policy in isolation. It does not retain m.
func parsePolicy(m *statev1.Policy) (*policy, *refusal) {
	switch {
	case !IsAlias(m.GetNetwork()):
		return nil, noAlias("network", m.GetNetwork())
	case !IsAlias(m.Name):
		return nil, noAlias("name", m.Name)
	case m.Spec == "" || len(m.Spec) > maxSpec || !utf8.ValidString(m.Spec):
		return nil, invalid("spec", "it has %d bytes: give 1 to %d bytes of text", len(m.Spec), maxSpec)
	}
	return &policy{&statev1.Policy{Network: m.Network, Name: m.Name, Spec: m.Spec, Index: m.Index}}, nil
}

// putPolicy stores a policy, and returns the one that it replaces. Policies have no VNI, so their digests are added to the nodes'.
func (c *content) putPolicy(p *policy) (old *policy) {
	old, _ = c.policies.ReplaceOrInsert(p)
	if old != nil {
		c.nodeSum -= old.digest()
	}
	c.nodeSum += p.digest()
	return old
}

func (c *content) dropPolicy(p *policy) {
	c.policies.Delete(p)
	c.nodeSum -= p.digest()
}

func (c *content) policy(network, name string) *policy {
	p, _ := c.policies.Get(&policy{&statev1.Policy{Network: network, Name: name}})
	return p
}

// applyPolicyRemoval is applyDelta for the removal of a policy.
func (c *content) applyPolicyRemoval(m *statev1.Policy) (undo func(), err error) {
	old := c.policy(m.Network, m.Name)
	if old == nil {
		return nil, diverged(invalid("removed_policy", "%s does not exist", show(m.Name)))
	}
	c.dropPolicy(old)
	return func() { c.putPolicy(old) }, nil
}

// setPolicies makes all changes, or none.
func (c *command) setPolicies(k *statev1.SetPolicies) *refusal {
	var put, remove []*policy
	count, named := c.policies.Len(), map[[2]string]bool{}
	for i, m := range slices.Concat(k.Put, k.Remove) {
		old, key := c.policy(m.GetNetwork(), m.GetName()), [2]string{m.GetNetwork(), m.GetName()}
		if named[key] {
			return invalid("", "policy %s is named twice: name it once", show(m.GetName()))
		}
		named[key] = true
		if i >= len(k.Put) {
			if old == nil {
				return refuse(statev1.Error_KIND_NOT_FOUND, element("remove", i-len(k.Put)),
					"network %s has no policy %s: see `overlayctl policy list`", show(m.GetNetwork()), show(m.GetName()))
			}
			remove, count = append(remove, old), count-1
			continue
		}
		p, bad := parsePolicy(m)
		if bad != nil {
			return bad.under(element("put", i))
		}
		p.msg.Index = c.index
		if old == nil {
			count++
		}
		if old == nil || old.msg.Spec != m.Spec {
			put = append(put, p)
		}
	}
	if count > maxPolicies {
		return refuse(statev1.Error_KIND_EXHAUSTED, "put",
			"the cluster would have %d policies, and the limit is %d: remove or merge some", count, maxPolicies)
	}
	c.commitPolicies(put, remove)
	return nil
}

// commitPolicies removes and stores validated policies, and records the changes for the replicas.
func (c *command) commitPolicies(put, remove []*policy) {
	for _, p := range remove {
		c.dropPolicy(p)
		c.deltas = append(c.deltas, p.removal(c.index))
	}
	for _, p := range put {
		c.putPolicy(p)
		c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Policy: proto.CloneOf(p.msg)})
	}
}

// policyDifference returns the deltas from the policies of one content to those of another.
func policyDifference(from, to *content) (out []*statev1.Delta) {
	for p := range from.policies.Ascend {
		if !to.policies.Has(p) {
			out = append(out, p.removal(to.index))
		}
	}
	for p := range to.policies.Ascend {
		if old, _ := from.policies.Get(p); old == nil || !proto.Equal(old.msg, p.msg) {
			out = append(out, &statev1.Delta{Index: to.index, Policy: proto.CloneOf(p.msg)})
		}
	}
	return out
}

// restorePolicy adds a policy of a snapshot.
func (x *restored) restorePolicy(m *statev1.Policy) *refusal {
	p, bad := parsePolicy(m)
	if bad != nil {
		return bad
	}
	if last, _ := x.policies.Max(); last != nil && comparePolicies(last, p) >= 0 || m.Index > x.index {
		return invalid("name", "%s is out of order, or newer than the snapshot", m.Name)
	}
	x.putPolicy(p)
	return nil
}

// Policies returns all policies, sorted by network and name.
func (t *Tables) Policies() (out []*statev1.Policy) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for p := range t.c.policies.Ascend {
		out = append(out, proto.CloneOf(p.msg))
	}
	return out
}
