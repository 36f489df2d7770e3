package policy

import (
	"maps"
	"slices"
)

// Change replaces parts of a World. A nil value removes a part. No two subjects have the same address afterwards.
type Change struct {
	Policies map[string]*Policy  `json:",omitempty"` // by GROUP/NAME
	Subjects map[string]*Subject `json:",omitempty"` // by ID
	Groups   map[string]*Labels  `json:",omitempty"` // by name; a group without labels is removed
}

// NewChange returns an empty Change that can be filled.
func NewChange() Change {
	return Change{Policies: map[string]*Policy{}, Subjects: map[string]*Subject{}, Groups: map[string]*Labels{}}
}

// Empty reports whether it changes nothing.
func (c Change) Empty() bool { return len(c.Policies)+len(c.Subjects)+len(c.Groups) == 0 }

// State is a World that takes changes. Its keys are those of a Change. Only Apply may modify the maps, and their values are immutable.
type State struct {
	Policies map[string]*Policy
	Subjects map[string]*Subject
	Groups   map[string]*Labels
	Local    map[string]*Subject // a part of Subjects
}

// NewState copies a world whose policies have distinct names.
func NewState(w *World) *State {
	s := &State{
		Policies: map[string]*Policy{}, Subjects: make(map[string]*Subject, len(w.Subjects)),
		Groups: map[string]*Labels{}, Local: map[string]*Subject{},
	}
	for _, p := range w.Policies {
		s.Policies[p.Group+"/"+p.Name] = &p
	}
	for _, subject := range w.Subjects {
		s.Subjects[subject.ID] = &subject
		if subject.Local {
			s.Local[subject.ID] = &subject
		}
	}
	for name, labels := range w.Groups {
		s.Groups[name] = &labels
	}
	return s
}

// Apply makes a change, and returns the one that undoes it.
func (s *State) Apply(c Change) (undo Change) {
	for id, subject := range c.Subjects {
		delete(s.Local, id)
		if subject != nil && subject.Local {
			s.Local[id] = subject
		}
	}
	return Change{replace(s.Policies, c.Policies), replace(s.Subjects, c.Subjects), replace(s.Groups, c.Groups)}
}

func replace[T any](all, changed map[string]*T) (former map[string]*T) {
	former = make(map[string]*T, len(changed))
	for key, value := range changed {
		former[key] = all[key]
		if value == nil {
			delete(all, key)
		} else {
			all[key] = value
		}
	}
	return former
}

// GroupLabels returns nil for an unknown group.
func (s *State) GroupLabels(name string) Labels {
	if s.Groups[name] == nil {
		return nil
	}
	return *s.Groups[name]
}

// World returns a copy. Its subjects have no order.
func (s *State) World() *World {
	w := &World{Subjects: make([]Subject, 0, len(s.Subjects)), Groups: make(map[string]Labels, len(s.Groups))}
	for _, key := range slices.Sorted(maps.Keys(s.Policies)) {
		w.Policies = append(w.Policies, *s.Policies[key])
	}
	for _, subject := range s.Subjects {
		w.Subjects = append(w.Subjects, *subject)
	}
	for name, labels := range s.Groups {
		w.Groups[name] = *labels
	}
	return w
}

// LocalWorld returns the local subjects, their groups, and the policies that select them. It has the same rules as the whole world,
// but smaller sets of peers. So it never allows more.
func (s *State) LocalWorld() *World {
	w := &World{Groups: map[string]Labels{}}
	byGroup := map[string][]*Subject{}
	for _, id := range slices.Sorted(maps.Keys(s.Local)) {
		subject := s.Local[id]
		w.Subjects = append(w.Subjects, *subject)
		w.Groups[subject.Group] = s.GroupLabels(subject.Group)
		byGroup[subject.Group] = append(byGroup[subject.Group], subject)
	}
	for _, p := range s.Policies {
		if slices.ContainsFunc(byGroup[p.Group], p.Selects) {
			w.Policies = append(w.Policies, *p)
		}
	}
	return w
}

// ChangesLocalWorld reports whether applying c would change the result of LocalWorld, or might.
func (s *State) ChangesLocalWorld(c Change) bool {
	for id, subject := range c.Subjects {
		if s.Local[id] != nil || subject != nil && subject.Local {
			return true
		}
	}
	for _, subject := range s.Local {
		if _, changed := c.Groups[subject.Group]; changed {
			return true
		}
	}
	for key, p := range c.Policies {
		if s.selectsLocal(p) || s.selectsLocal(s.Policies[key]) {
			return true
		}
	}
	return false
}

func (s *State) selectsLocal(p *Policy) bool {
	for _, subject := range s.Local {
		if p != nil && p.Selects(subject) {
			return true
		}
	}
	return false
}
