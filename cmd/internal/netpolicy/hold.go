package netpolicy

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/policy"
)

// Hold closes each local subject in the directions that held has for its ID. It removes from held the directions that a policy isolates.
func Hold(w *policy.World, held map[string][2]bool) {
	for i := range w.Subjects {
		s := &w.Subjects[i]
		directions, isHeld := held[s.ID]
		if !s.Local || !isHeld {
			continue
		}
		for d := range directions {
			isolated := slices.ContainsFunc(w.Policies, func(p policy.Policy) bool { return p.Isolates[d] && p.Selects(s) })
			directions[d] = directions[d] && !isolated
			s.Closed[d] = s.Closed[d] || directions[d]
		}
		held[s.ID] = directions
		if directions == [2]bool{} {
			delete(held, s.ID)
		}
	}
}

// WithTraits returns an identity that has what the managers know. It keeps other labels, because the managers get only the tested ones.
func WithTraits(id endpoint.Identity, t *statev1.Traits) endpoint.Identity {
	id.Policy = cmp.Or(t.Policy, id.Policy)
	if len(t.Labels) == 0 {
		return id
	}
	labels := policy.Labels{}
	maps.Copy(labels, id.Labels)
	for _, text := range t.Labels {
		key, value, _ := strings.Cut(text, "=")
		labels[key] = value
	}
	id.Labels = labels
	return id
}
