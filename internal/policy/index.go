package policy

import "slices"

// index finds the subjects that a selector may select, so that a policy does not cost a pass over all.
type index struct {
	world  *World
	groups []string // that have subjects
	byTerm map[term][]*Subject
}

type term struct {
	kind              termKind
	group, key, value string
}

type termKind byte

const (
	groupTerm termKind = iota
	idTerm
	nameTerm
	labelTerm
	portTerm // of all groups
)

func newIndex(w *World) *index {
	x, tested := &index{world: w, byTerm: make(map[term][]*Subject, len(w.Subjects))}, map[string]bool{}
	for i := range w.Policies {
		w.Policies[i].LabelKeys(tested)
	}
	for i := range w.Subjects {
		s := &w.Subjects[i]
		add := func(t term) {
			if all := x.byTerm[t]; len(all) == 0 || all[len(all)-1] != s {
				x.byTerm[t] = append(all, s)
			}
		}
		if x.byTerm[term{group: s.Group}] == nil {
			x.groups = append(x.groups, s.Group)
		}
		add(term{group: s.Group})
		if s.Local {
			add(term{idTerm, s.Group, s.ID, ""})
		}
		for _, name := range s.Names {
			add(term{nameTerm, s.Group, name, ""})
		}
		for key, value := range s.Labels {
			if tested[key] {
				add(term{labelTerm, s.Group, key, value})
			}
		}
		for _, p := range s.Ports {
			add(term{kind: portTerm, key: p.Name})
		}
	}
	return x
}

// candidates returns a superset of what a selector selects in a group, without duplicates. An ID finds only local subjects.
func (x *index) candidates(group string, s *Selector) []*Subject {
	switch {
	case s.ID != "":
		return x.byTerm[term{idTerm, group, s.ID, ""}]
	case s.Name != "":
		return x.byTerm[term{nameTerm, group, s.Name, ""}]
	}
	fewest := x.byTerm[term{group: group}]
	for _, r := range s.Labels {
		if r.Not || len(r.Values) == 0 {
			continue
		}
		var some []*Subject
		for _, value := range slices.Compact(slices.Sorted(slices.Values(r.Values))) {
			some = append(some, x.byTerm[term{labelTerm, group, r.Key, value}]...)
		}
		if len(some) < len(fewest) {
			fewest = some
		}
	}
	return fewest
}

// Finder looks up the subjects of a world. The world must not change meanwhile.
type Finder struct{ index *index }

// NewFinder indexes a world for the selectors of its policies.
func NewFinder(w *World) Finder { return Finder{newIndex(w)} }

// Find returns the subjects of a group that one of those selectors matches. An ID finds only a local subject.
func (f Finder) Find(group string, s *Selector) (found []*Subject) {
	for _, subject := range f.index.candidates(group, s) {
		if s.matches(subject) {
			found = append(found, subject)
		}
	}
	return found
}
