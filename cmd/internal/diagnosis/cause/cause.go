package cause

import (
	"cmp"
	"fmt"
	"maps"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Args are the arguments of a cause. They are formatted with fmt.Sprint. false, nil and an invalid address are not set.
type Args map[string]any

// Cause is an ID with its arguments. The zero value means that no cause was found.
type Cause struct {
	ID   ID
	Args map[string]string
}

// With returns the cause with these arguments, which may be nil.
func (id ID) With(args Args) Cause { return Cause{ID: id}.With(args) }

// With returns a copy with further arguments.
func (c Cause) With(args Args) Cause {
	all := make(map[string]string, len(c.Args)+len(args))
	maps.Copy(all, c.Args)
	for name, value := range args {
		all[name] = format(value)
	}
	return Cause{c.ID, all}
}

func format(value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case bool:
		if !v {
			return ""
		}
	case interface{ IsValid() bool }:
		if !v.IsValid() {
			return ""
		}
	}
	return fmt.Sprint(value)
}

// Found reports whether c is not the zero value.
func (c Cause) Found() bool { return c.ID != "" }

// Key is equal for causes with the same ID and arguments. It is "" for the zero value.
func (c Cause) Key() string {
	if !c.Found() {
		return ""
	}
	return fmt.Sprintf("%s %q", c.ID, c.Args)
}

// ProblemKey is Key without the arguments that only the effect or the fix has.
func (c Cause) ProblemKey() string { return c.keyFor("{where}" + table()[c.ID].Problem) }

// FixKey is Key with only the arguments of the fix.
func (c Cause) FixKey() string { return c.keyFor(table()[c.ID].Fix) }

func (c Cause) keyFor(template string) string {
	values := []string{string(c.ID)}
	for _, m := range anyArgument.FindAllStringSubmatch(template, -1) {
		values = append(values, c.Args[m[1]])
	}
	return fmt.Sprintf("%q", values)
}

// Text returns the entry of the cause, with the arguments filled in.
func (c Cause) Text() Entry {
	e := c.ID.Entry()
	for _, text := range e.texts() {
		*text = render(*text, c.Args)
	}
	return e
}

// Finding returns the finding of doctor, with its text. The argument "where" names the namespace, unless that is the host's.
func (c Cause) Finding() *overlaydv1.Finding {
	row := c.ID.Entry()
	c.require(filledByMerge, row.Problem, row.Effect, row.Fix)
	e := c.Text()
	if where := c.Args["where"]; where != "" {
		e.Problem = where + ": " + e.Problem
	}
	return &overlaydv1.Finding{
		Cause: string(c.ID), Arguments: c.Args,
		Weight: e.Severity, Check: string(e.Check), Problem: e.Problem, Effect: e.Effect, Remedy: e.Fix,
	}
}

// Step returns the step of explain, with its text.
func (c Cause) Step(outcome string) *overlaydv1.Step {
	row := c.ID.Entry()
	c.require(nil, row.Decision, row.Reason, row.Fix)
	e := c.Text()
	return &overlaydv1.Step{
		Cause: string(c.ID), Arguments: c.Args,
		Outcome: outcome, Check: string(cmp.Or(e.StepCheck, e.Check)), Decision: e.Decision, Reason: e.Reason, Remedy: e.Fix,
	}
}

// Event returns the text of an event.
func (c Cause) Event() string {
	c.require(filledByHistory, c.ID.Entry().Event)
	return c.Text().Event
}

// Detail returns the reason that accompanies an event.
func (c Cause) Detail() string {
	c.require(nil, c.ID.Entry().Reason)
	return c.Text().Reason
}

// Reported is a finding, a step or an event.
type Reported interface {
	GetCause() string
	GetArguments() map[string]string
}

// Of returns the cause of a report. It is zero in the reports of releases before 0.5.0.
func Of(r Reported) Cause { return Cause{ID(r.GetCause()), r.GetArguments()} }
