package migrate

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
)

// A move in place stops a service, and later gives it its spec back. The label marks.Stopped is there in between. A deployment
// replaces all labels, so a service without it has a spec of the operator's, which must not be overwritten.

// nowhere is a constraint that no node meets. It stops a service that has no number of replicas. The Swarm replaces all tasks that
// it creates meanwhile.
const nowhere = "node.id==stopped-by-overlayd"

func (s *spec) isMarked() bool { _, has := s.Labels[marks.Stopped]; return has }

func (s *service) isMarked() bool { return s.Spec.isMarked() }

// isStopped reports whether the Swarm starts no task of a marked service.
func (s *spec) isStopped() bool {
	if r := s.Mode.Replicated; r != nil {
		return s.isMarked() && r.Replicas == 0
	}
	return s.isMarked() && slices.Contains(s.TaskTemplate.Placement.Constraints, nowhere)
}

// save returns what stop changes. names has the names of the group's networks by their IDs.
func save(s *spec, names map[string]string) (saved savedSpec) {
	d := s.document()
	if r := s.Mode.Replicated; r != nil {
		saved.Replicas = r.Replicas
	} else if placement, has := d.object("TaskTemplate")["Placement"]; has {
		saved.Placement, _ = json.Marshal(placement) // it has come from JSON
	}
	saved.Networks, _ = json.Marshal(retarget(d.attachments(), names))
	return saved
}

// retarget replaces the targets of attachments that a map has.
func retarget(attachments []any, targets map[string]string) (out []any) {
	for _, at := range attachments {
		if target, has := targets[targetOf(at)]; has {
			changed := maps.Clone(at.(map[string]any))
			changed["Target"] = target
			at = changed
		}
		out = append(out, at)
	}
	return out
}

// stop ends all tasks of a service, and takes it off some networks. It stays on its others, and so keeps its addresses there.
func stop(networks []string) edit {
	return func(s *spec, d document) {
		d.object("Labels")[marks.Stopped] = "true"
		leaves := func(at any) bool { return slices.Contains(networks, targetOf(at)) }
		d.object("TaskTemplate")["Networks"] = slices.DeleteFunc(d.attachments(), leaves)
		constraints := s.TaskTemplate.Placement.Constraints
		if s.Mode.Replicated != nil {
			d.object("Mode").object("Replicated")["Replicas"] = 0
		} else if !slices.Contains(constraints, nowhere) {
			d.object("TaskTemplate").object("Placement")["Constraints"] = slices.Concat(constraints, []string{nowhere})
		}
	}
}

// restore undoes stop. ids has the IDs of the group's networks by their names.
func restore(saved savedSpec, ids map[string]string) edit {
	return func(s *spec, d document) {
		delete(d.object("Labels"), marks.Stopped)
		template := d.object("TaskTemplate")
		var attachments []any
		_ = json.Unmarshal(saved.Networks, &attachments) // save has written it
		template["Networks"] = retarget(attachments, ids)
		switch {
		case s.Mode.Replicated != nil:
			d.object("Mode").object("Replicated")["Replicas"] = saved.Replicas
		case saved.Placement == nil:
			delete(template, "Placement")
		default:
			template["Placement"] = saved.Placement
		}
	}
}

// restoreSome gives a replicated service its networks and some of its replicas. It stays marked.
func restoreSome(saved savedSpec, ids map[string]string, replicas int) edit {
	saved.Replicas = replicas
	return func(s *spec, d document) {
		restore(saved, ids)(s, d)
		d.object("Labels")[marks.Stopped] = "true"
	}
}
