package policy

import (
	"maps"
	"net/netip"
	"slices"
)

// Incremental compiles a world that changes. The rules depend only on the local subjects, so it leaves them to Compile. A subject of
// another host costs one test for each set of those rules.
type Incremental struct {
	state   *State
	filter  *Filter
	sources map[string]setSource // by the keys of Filter.Sets and Filter.Named

	byGroup subjectsBy
	byLabel map[string]subjectsBy // by key and value; it has only the keys that a set has needed
}

// Element is an element of one of Filter.Named, or with port 0 of one of Filter.Sets.
type Element struct {
	Set string
	netip.AddrPort
}

// Update says how changes have affected the filter.
type Update struct {
	Reset    bool             // nothing of the former filter is valid
	Rules    bool             // more than elements may have changed
	Elements map[Element]bool // whether each is in its set now; the elements of new sets are not listed
	Released []netip.Addr     // see Released
	Assigned []netip.Addr     // they have a new subject
}

// NewIncremental takes over a state.
func NewIncremental(s *State) *Incremental {
	c := &Incremental{state: s, byGroup: subjectsBy{}, byLabel: map[string]subjectsBy{}}
	for _, subject := range s.Subjects {
		c.index(subject, true)
	}
	c.compileRules()
	return c
}

// World returns a copy of the state.
func (c *Incremental) World() *World { return c.state.World() }

// Filter returns the result of Compile, but with empty sets. Elements has their content.
func (c *Incremental) Filter() *Filter { return c.filter }

func (c *Incremental) compileRules() {
	c.filter, c.sources = compile(c.state.LocalWorld())
	for key, source := range c.sources {
		if source.peer != nil {
			c.filter.Sets[key] = nil
		} else {
			c.filter.Named[key] = nil
		}
	}
}

// Apply makes changes in their order. Those in undo, in their order, lead back.
func (c *Incremental) Apply(changes ...Change) (u Update, undo []Change) {
	u.Elements = map[Element]bool{}
	for _, change := range changes {
		u.Rules = u.Rules || c.state.ChangesLocalWorld(change)
		// All subjects leave before any returns, because an address may move between two.
		affected := c.affected(change)
		c.record(&u, affected, false)
		former := c.state.Apply(change)
		c.record(&u, affected, true)
		for id, subject := range change.Subjects {
			u.Released = append(u.Released, onlyOf(former.Subjects[id], subject)...)
			u.Assigned = append(u.Assigned, onlyOf(subject, former.Subjects[id])...)
		}
		undo = append(undo, former)
	}
	if u.Rules {
		c.compileRules()
	}
	slices.Reverse(undo)
	return u, undo
}

// affected returns the IDs of the subjects that may enter or leave a set.
func (c *Incremental) affected(change Change) []string {
	ids := slices.Collect(maps.Keys(change.Subjects))
	for group := range change.Groups {
		for subject := range c.byGroup[group] {
			ids = append(ids, subject.ID)
		}
	}
	return ids
}

// record adds subjects to the indexes and to their sets, or removes them.
func (c *Incremental) record(u *Update, ids []string, present bool) {
	for _, id := range ids {
		subject := c.state.Subjects[id]
		if subject == nil {
			continue
		}
		c.index(subject, present)
		groupLabels := c.state.GroupLabels(subject.Group)
		for key, source := range c.sources {
			for _, e := range source.appendElements(nil, subject, groupLabels) {
				u.Elements[Element{key, e}] = present
			}
		}
	}
}

// onlyOf returns the addresses of a that b lacks. Both may be nil.
func onlyOf(a, b *Subject) (out []netip.Addr) {
	if a == nil {
		return nil
	}
	for _, address := range a.Addresses {
		if b == nil || !slices.Contains(b.Addresses, address) {
			out = append(out, address)
		}
	}
	return out
}

// Elements returns the content of a set of the filter, in no order. It may repeat an element.
func (c *Incremental) Elements(set string) (all []netip.AddrPort) {
	source := c.sources[set]
	for _, subjects := range c.candidates(source) {
		for subject := range subjects {
			all = source.appendElements(all, subject, c.state.GroupLabels(subject.Group))
		}
	}
	return all
}

// candidates returns the smallest superset of a set's subjects that the indexes have.
func (c *Incremental) candidates(source setSource) (fewest []subjectSet) {
	if source.localOnly {
		local := subjectSet{}
		for _, subject := range c.state.Local {
			local[subject] = struct{}{}
		}
		return []subjectSet{local}
	}
	if source.peer == nil {
		return slices.Collect(maps.Values(c.byGroup))
	}
	for group, subjects := range c.byGroup {
		if source.hasGroup(group, c.state.GroupLabels(group)) {
			fewest = append(fewest, subjects)
		}
	}
	for _, r := range source.peer.Subjects.Labels {
		if r.Not || len(r.Values) == 0 {
			continue
		}
		var some []subjectSet
		for _, value := range r.Values {
			some = append(some, c.withLabel(r.Key)[value])
		}
		if total(some) < total(fewest) {
			fewest = some
		}
	}
	return fewest
}

// withLabel returns the index of a label's values. The first call builds it.
func (c *Incremental) withLabel(key string) subjectsBy {
	if c.byLabel[key] != nil {
		return c.byLabel[key]
	}
	byValue := subjectsBy{}
	for _, subject := range c.state.Subjects {
		if value, has := subject.Labels[key]; has {
			byValue.set(value, subject, true)
		}
	}
	c.byLabel[key] = byValue
	return byValue
}

func (c *Incremental) index(s *Subject, present bool) {
	c.byGroup.set(s.Group, s, present)
	for key, byValue := range c.byLabel {
		if value, has := s.Labels[key]; has {
			byValue.set(value, s, present)
		}
	}
}

type subjectSet map[*Subject]struct{}

func total(sets []subjectSet) (n int) {
	for _, set := range sets {
		n += len(set)
	}
	return n
}

type subjectsBy map[string]subjectSet

func (x subjectsBy) set(key string, s *Subject, present bool) {
	if !present {
		delete(x[key], s)
		if len(x[key]) == 0 {
			delete(x, key)
		}
		return
	}
	if x[key] == nil {
		x[key] = subjectSet{}
	}
	x[key][s] = struct{}{}
}

// setSource says what a set stands for: the peer of a group's policy, or else a named port.
type setSource struct {
	peer  *Peer
	group string

	port      Port
	localOnly bool
}

func (x *setSource) hasGroup(name string, labels Labels) bool {
	if x.peer.Groups == nil {
		return name == x.group
	}
	return x.peer.Groups.matchesLabels(labels)
}

// appendElements appends what a subject contributes to the set.
func (x *setSource) appendElements(all []netip.AddrPort, s *Subject, groupLabels Labels) []netip.AddrPort {
	add := func(port uint16) {
		for _, a := range s.Addresses {
			all = append(all, netip.AddrPortFrom(a, port))
		}
	}
	switch {
	case x.peer != nil:
		if x.hasGroup(s.Group, groupLabels) && x.peer.Subjects.matches(s) {
			add(0)
		}
	case s.Local || !x.localOnly:
		for _, own := range s.Ports {
			if own.Name == x.port.Name && own.Protocol == x.port.Protocol {
				add(own.Number)
			}
		}
	}
	return all
}
