package migrate

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
)

// document is a JSON object with all its fields. Numbers stay text, because a float64 rounds nanoseconds and bytes.
type document map[string]any

// An edit changes d, which starts as the document of s. It must change nothing the second time.
type edit func(s *spec, d document)

func (s *spec) document() (d document) {
	decoder := json.NewDecoder(bytes.NewReader(s.raw))
	decoder.UseNumber()
	_ = decoder.Decode(&d) // it was decoded before
	return d
}

// apply returns the edited spec, and whether that differs.
func (e edit) apply(s *spec) (document, bool) {
	d := s.document()
	e(s, d)
	return d, !reflect.DeepEqual(d, s.document())
}

func (e edit) changes(s *spec) bool { _, changed := e.apply(s); return changed }

func unchanged(*spec, document) {}

// both joins two edits of different fields.
func both(first, second edit) edit {
	return func(s *spec, d document) {
		first(s, d)
		second(s, d)
	}
}

// object returns a field that holds an object. It creates a missing one.
func (d document) object(key string) document {
	o, ok := d[key].(map[string]any)
	if !ok {
		o = map[string]any{}
		d[key] = o
	}
	return o
}

func (d document) attachments() []any {
	list, _ := d.object("TaskTemplate")["Networks"].([]any)
	if len(list) == 0 {
		list, _ = d["Networks"].([]any)
	}
	return list
}

func targetOf(attachment any) string {
	o, _ := attachment.(map[string]any)
	id, _ := o["Target"].(string)
	return id
}

// setAttachments sorts a stack's networks by name, as `docker stack deploy` does. Another order would make that restart the tasks.
func (p *planner) setAttachments(s *spec, d document, list []any) {
	if s.stack() != "" {
		slices.SortStableFunc(list, func(a, b any) int { return cmp.Compare(p.names[targetOf(a)], p.names[targetOf(b)]) })
	}
	d.object("TaskTemplate")["Networks"] = list
	delete(d, "Networks") // the Swarm cannot update this field
}

// attach adds each destination with the aliases and options of its source.
func (p *planner) attach(s *spec, d document) {
	for _, m := range p.moves {
		list := d.attachments()
		if i := slices.IndexFunc(list, func(at any) bool { return targetOf(at) == m.from.ID }); i >= 0 && !s.on(m.to.ID) {
			twin := maps.Clone(list[i].(map[string]any))
			twin["Target"] = m.to.ID
			p.setAttachments(s, d, slices.Insert(list, i+1, any(twin)))
			p.pin(s, d, &m, m.from.Name)
		}
	}
}

// detach removes each source from a service that has its destination.
func (p *planner) detach(s *spec, d document) {
	for _, m := range p.moves {
		if s.on(m.from.ID) && s.on(m.to.ID) {
			p.setAttachments(s, d, slices.DeleteFunc(d.attachments(), func(at any) bool { return targetOf(at) == m.from.ID }))
			renameProviderNetwork(d, &m)
		}
	}
}

// switchNetworks is all edits of a service in one.
func (p *planner) switchNetworks(s *spec, d document) {
	p.replace(s, d)
	for _, m := range p.moves {
		if s.on(m.from.ID) {
			renameProviderNetwork(d, &m)
		}
	}
	if p.anyMove(func(m *move) bool { return s.on(m.from.ID) }) {
		p.relabel(s, d)
	}
}

// replace swaps the networks in one update.
func (p *planner) replace(s *spec, d document) {
	for _, m := range p.moves {
		list := d.attachments()
		if i := slices.IndexFunc(list, func(at any) bool { return targetOf(at) == m.from.ID }); i >= 0 {
			list[i].(map[string]any)["Target"] = m.to.ID
			if s.on(m.to.ID) {
				list = slices.Delete(list, i, i+1)
			}
			p.setAttachments(s, d, list)
		}
	}
}
