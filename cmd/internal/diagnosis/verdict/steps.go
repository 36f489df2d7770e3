package verdict

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Passes returns a step that the packet passes.
func Passes(check cause.Check, decision, reason string) *overlaydv1.Step {
	return &overlaydv1.Step{Check: string(check), Outcome: api.OutcomePasses, Decision: decision, Reason: reason}
}

// Drops returns the step at which the packet is lost.
func Drops(id cause.ID, args cause.Args) *overlaydv1.Step {
	return id.With(args).Step(api.OutcomeDrops)
}

// Warns returns a step that this packet passes, but others may not.
func Warns(id cause.ID, args cause.Args) *overlaydv1.Step {
	return id.With(args).Step(api.OutcomeWarns)
}

// Unknown returns a step whose outcome could not be determined.
func Unknown(id cause.ID, args cause.Args) *overlaydv1.Step {
	return id.With(args).Step(api.OutcomeUnknown)
}

// Amend returns a step with another cause or further arguments, and the text for those. It keeps the outcome and the place.
func Amend(s *overlaydv1.Step, id cause.ID, args cause.Args) *overlaydv1.Step {
	out := cause.Cause{ID: id, Args: s.Arguments}.With(args).Step(s.Outcome)
	out.Node, out.Place, out.Observed, out.KernelReason, out.Reply = s.Node, s.Place, s.Observed, s.KernelReason, s.Reply
	return out
}

// Is reports whether the cause of a step is one of ids, or a variant of one. s may be nil.
func Is(s *overlaydv1.Step, ids ...cause.ID) bool { return slices.ContainsFunc(ids, causeOf(s).Is) }

// As sets the check of a step whose cause occurs in several checks, and returns the step.
func As(check cause.Check, s *overlaydv1.Step) *overlaydv1.Step {
	s.Check = string(check)
	return s
}

// At sets where steps happen, and returns them.
func At(node, place string, steps ...*overlaydv1.Step) []*overlaydv1.Step {
	for _, s := range steps {
		s.Node, s.Place = node, place
	}
	return steps
}

// Last returns the last step, or nil.
func Last(steps []*overlaydv1.Step) *overlaydv1.Step {
	if len(steps) == 0 {
		return nil
	}
	return steps[len(steps)-1]
}

// Ended reports whether the last step ends the trace.
func Ended(steps []*overlaydv1.Step) bool {
	s := Last(steps)
	return s.GetOutcome() == api.OutcomeDrops || s.GetOutcome() == api.OutcomeUnknown && !cause.HasCheck(s, cause.CheckDoubt)
}
