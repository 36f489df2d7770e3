package rules

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = register(stored, unwellContainers)

// unwellContainers reports a container that keeps restarting, because it may be waiting for its next start while doctor watches. Other
// conditions are common on a working host, so they count only for the container that the user asks about.
func unwellContainers(s *facts.Snapshot, r *report) {
	for _, c := range s.Containers {
		isFocus := s.Watch != nil && s.Watch.Focus != nil && s.Watch.Focus.Name == c.Name
		condition := c.Condition(s.Time)
		if !c.KeepsRestarting(s.Time) && (!isFocus || condition == "") {
			continue
		}
		// The sentence about failing attempts has the condition of both ends.
		hasAttempts := func(f *overlaydv1.Finding) bool { return len(f.Attempts) > 0 && about(f, c.Name) }
		if slices.ContainsFunc(r.Findings, hasAttempts) {
			continue
		}
		r.add(cause.EngineState.With(args{
			"where": cause.PlaceContainer.Named(c.Name), "container": c.Name, "condition": condition, "logs": c.Logs(),
			"crashes": c.KeepsRestarting(s.Time),
		}), c.Name)
	}
}
