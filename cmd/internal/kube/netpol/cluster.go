package netpol

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/internal/policy"
)

// Cluster turns changes of the API's objects into changes of a policy.State. Each Set method takes nil for a deleted object.
type Cluster struct {
	node  string
	state *policy.State

	pods       map[string]map[string]*entry // by namespace and name
	byUID      map[string]*entry
	byAddress  map[netip.Addr][]*entry // the pods that list it
	onNode     map[string]*entry       // this node's pods, by UID
	namespaces map[string]*corev1.Namespace
	claims     map[string]Claims // by node
	shared     bool              // the last Host.Shared

	// Change has to look at these.
	dirtyPods, dirtyGroups map[string]bool
	dirtyPolicies          map[string]*policy.Policy
}

// entry is a pod with the addresses that it lists in byAddress.
type entry struct {
	*Pod
	listed  []netip.Addr
	claimed bool
}

// Host is what only the node itself knows.
type Host struct {
	Claims Claims                // Change deletes those that have ended
	Leased func(netip.Addr) bool // whether overlayd has given the address to a pod that still has it
	Shared bool                  // another pod network starts the node's pods, so only those with leases are overlayd's
}

// NewCluster returns a Cluster without objects. Its first Change removes from the state whatever was not set by then.
func NewCluster(node string, state *policy.State) *Cluster {
	c := &Cluster{
		node: node, state: state,
		pods: map[string]map[string]*entry{}, byUID: map[string]*entry{}, byAddress: map[netip.Addr][]*entry{}, onNode: map[string]*entry{},
		namespaces: map[string]*corev1.Namespace{}, claims: map[string]Claims{},
		dirtyPods: map[string]bool{}, dirtyGroups: map[string]bool{}, dirtyPolicies: map[string]*policy.Policy{},
	}
	for uid := range state.Subjects {
		c.dirtyPods[uid] = true
	}
	for name := range state.Groups {
		c.dirtyGroups[name] = true
	}
	for key := range state.Policies {
		c.dirtyPolicies[key] = nil
	}
	return c
}

// SetPolicy sets the policy NAMESPACE/NAME.
func (c *Cluster) SetPolicy(key string, p *policy.Policy) { c.dirtyPolicies[key] = p }

// SetPod sets a pod.
func (c *Cluster) SetPod(namespace, name string, p *Pod) {
	if old := c.pods[namespace][name]; old != nil {
		c.unlist(old)
		delete(c.byUID, string(old.UID))
		delete(c.onNode, string(old.UID))
		delete(c.pods[namespace], name)
	}
	if p == nil || p.Inactive {
		if len(c.pods[namespace]) == 0 {
			delete(c.pods, namespace)
		}
		return
	}
	if c.pods[namespace] == nil {
		c.pods[namespace] = map[string]*entry{}
	}
	e := &entry{Pod: p}
	c.pods[namespace][name], c.byUID[string(p.UID)] = e, e
	if p.Node == c.node {
		c.onNode[string(p.UID)] = e
	}
	c.relist(e)
}

// SetNamespace sets a namespace.
func (c *Cluster) SetNamespace(name string, n *corev1.Namespace) {
	existed := c.namespaces[name] != nil
	c.namespaces[name], c.dirtyGroups[name] = n, true
	if n == nil {
		delete(c.namespaces, name)
	}
	if existed != (n != nil) {
		for _, e := range c.pods[name] {
			c.relist(e)
		}
	}
}

// SetNode takes the claims that another node has announced.
func (c *Cluster) SetNode(name string, n *corev1.Node) {
	if name != c.node {
		c.setClaims(name, Announced(n))
	}
}

func (c *Cluster) setClaims(node string, now Claims) {
	former := c.claims[node]
	if maps.EqualFunc(former, now, Claim.equal) {
		return
	}
	c.claims[node] = maps.Clone(now)
	if len(now) == 0 {
		delete(c.claims, node)
	}
	for _, claims := range []Claims{former, now} {
		for uid := range claims {
			if c.byUID[uid] != nil && !former[uid].equal(now[uid]) {
				c.relist(c.byUID[uid])
			}
		}
	}
}

func (c *Cluster) unlist(e *entry) {
	c.markRivals(e)
	for _, a := range e.listed {
		c.byAddress[a] = slices.DeleteFunc(c.byAddress[a], func(other *entry) bool { return other == e })
		if len(c.byAddress[a]) == 0 {
			delete(c.byAddress, a)
		}
	}
	e.listed, e.claimed = nil, false
}

func (c *Cluster) relist(e *entry) {
	c.unlist(e)
	if c.namespaces[e.Namespace] == nil { // a pod counts only with the labels of its namespace, which may arrive later
		return
	}
	e.listed, e.claimed = c.claims[e.Node].AddressesOf(e.Pod)
	for _, a := range e.listed {
		c.byAddress[a] = append(c.byAddress[a], e)
	}
	c.markRivals(e)
}

// markRivals marks a pod as dirty, and all that list one of its addresses.
func (c *Cluster) markRivals(e *entry) {
	c.dirtyPods[string(e.UID)] = true
	for _, a := range e.listed {
		for _, other := range c.byAddress[a] {
			c.dirtyPods[string(other.UID)] = true
		}
	}
}

// precedence orders the pods that list an address. It belongs to the one with a claim, or else to the one that started last.
func precedence(a, b *entry) int {
	switch {
	case a.claimed && !b.claimed:
		return -1
	case b.claimed && !a.claimed:
		return 1
	}
	return cmp.Or(b.Started.Compare(a.Started), cmp.Compare(a.UID, b.UID))
}

// Change returns what brings the state up to date. The caller has to apply it before the next call.
func (c *Cluster) Change(h Host) policy.Change {
	c.setHost(h)
	pods, groups, policies := c.dirtyPods, c.dirtyGroups, c.dirtyPolicies
	// New maps, because iterating over a cleared one costs as much as when it was full.
	c.dirtyPods, c.dirtyGroups, c.dirtyPolicies = map[string]bool{}, map[string]bool{}, map[string]*policy.Policy{}
	change := policy.NewChange()
	for key, p := range policies {
		if !reflect.DeepEqual(p, c.state.Policies[key]) {
			change.Policies[key] = p
		}
	}
	for uid := range pods {
		now, former := c.subject(c.byUID[uid], h), c.state.Subjects[uid]
		if now == nil && c.lingers(former, h) {
			c.dirtyPods[uid], c.dirtyGroups[former.Group] = true, true
		} else if !reflect.DeepEqual(now, former) {
			change.Subjects[uid] = now
		}
	}
	for name := range groups {
		n, hasLingeringPod := c.namespaces[name], c.dirtyGroups[name]
		switch {
		case n == nil && hasLingeringPod:
		case n == nil || len(n.Labels) == 0:
			if c.state.Groups[name] != nil {
				change.Groups[name] = nil
			}
		case !maps.Equal(n.Labels, c.state.GroupLabels(name)):
			change.Groups[name] = &n.Labels
		}
	}
	return change
}

func (c *Cluster) setHost(h Host) {
	if h.Shared || c.shared { // no event tells of a lease
		for uid := range c.onNode {
			c.dirtyPods[uid] = true
		}
	}
	c.shared = h.Shared
	c.setClaims(c.node, h.Claims)
	maps.DeleteFunc(h.Claims, func(uid string, _ Claim) bool { return c.onNode[uid] == nil || !c.onNode[uid].claimed })
}

// subject returns nil unless there is a pod that owns an address.
func (c *Cluster) subject(e *entry, h Host) *policy.Subject {
	if e == nil {
		return nil
	}
	s := &policy.Subject{ID: string(e.UID), Name: e.Namespace + "/" + e.Name, Group: e.Namespace, Labels: e.Labels, Ports: e.Ports}
	for _, a := range e.listed {
		if slices.MinFunc(c.byAddress[a], precedence) == e && !slices.Contains(s.Addresses, a) {
			s.Addresses = append(s.Addresses, a)
		}
	}
	if len(s.Addresses) == 0 {
		return nil
	}
	s.Local = e.Node == c.node && (!h.Shared || slices.ContainsFunc(s.Addresses, h.Leased))
	return s
}

// lingers reports whether a subject stays although the API has lost its pod. A local pod that is deleted without a grace period runs
// on for a while, and must stay isolated.
func (c *Cluster) lingers(s *policy.Subject, h Host) bool {
	if s == nil || !s.Local {
		return false
	}
	return !slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return len(c.byAddress[a]) > 0 || !h.Leased(a) })
}

// Starting reports whether a pod of this node has a claim that its status does not show yet.
func (c *Cluster) Starting(uid string) bool {
	e := c.onNode[uid]
	return e != nil && e.claimed && !c.claims[c.node][uid].inStatus(e.Pod)
}
