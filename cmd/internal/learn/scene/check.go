package scene

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
)

// Attempt is what the student has handed to `answer` or `check`.
type Attempt struct {
	Answer  string   `json:"answer,omitempty"`
	Program []string `json:"program,omitempty"`
	Dir     string   `json:"dir,omitempty"` // where Program runs
}

// Result is the outcome of one check. It never names a cause.
type Result struct {
	OK            bool
	Expected, Saw string
	Detail        string // further lines
}

// Check evaluates the checks of a step in their order, up to the first one that fails. report gets each result as it comes. The
// result is the index of the failed check, or -1. The error is a fault of the lesson, or an interruption.
func (s *Scene) Check(ctx context.Context, step int, attempt Attempt, report func(Result)) (failed int, err error) {
	for i, c := range s.Lesson.Steps[step].Checks {
		r, err := s.Evaluate(ctx, &c, attempt)
		if err != nil {
			return i, err
		}
		report(r)
		if !r.OK {
			return i, nil
		}
	}
	return -1, nil
}

// Evaluate evaluates one check. Several goroutines may call it at once.
func (s *Scene) Evaluate(ctx context.Context, c *lesson.Check, attempt Attempt) (Result, error) {
	r, err := s.evaluate(ctx, c, attempt)
	r.Expected = cmp.Or(c.Expect, r.Expected)
	return r, cmp.Or(ctx.Err(), err)
}

func (s *Scene) evaluate(ctx context.Context, c *lesson.Check, attempt Attempt) (Result, error) {
	switch c.Kind {
	case "ping":
		return s.traffic(ctx, c.Ping, c.Fails, ping)
	case "tcp":
		return s.traffic(ctx, c.TCP, c.Fails, tcp)
	case "udp":
		return s.traffic(ctx, c.UDP, c.Fails, udp)
	case "wire":
		return s.wire(ctx, c.Wire)
	case "vtep":
		return s.vtep(ctx, c.VTEP, attempt)
	case "unchanged":
		return s.unchanged(ctx, c.Unchanged)
	}
	return s.script(ctx, c.Run)
}

// script passes if the script succeeds. The first line of its output is what it saw.
func (s *Scene) script(ctx context.Context, script lesson.Script) (Result, error) {
	out, err := s.bash(ctx, script, Teacher, "")
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) || strings.Contains(out, script.File+": line ") { // bash itself complains
		return Result{}, fmt.Errorf("%s: the check at line %d does not work: fix its script:\n%s",
			s.Lesson.Where(script.File), script.Line, cmp.Or(out, fmt.Sprint(err)))
	}
	saw, detail, _ := strings.Cut(out, "\n")
	if err != nil {
		saw = cmp.Or(saw, "something else")
	}
	return Result{OK: err == nil, Saw: saw, Detail: detail}, nil
}

// Answers returns the right answers to a step's question.
func (s *Scene) Answers(ctx context.Context, step int) ([]string, error) {
	st := &s.Lesson.Steps[step]
	switch {
	case st.Remember != "":
		return st.Choices, nil
	case st.AnswerFrom.Text == "":
		return st.Answer, nil
	}
	out, err := s.bash(ctx, st.AnswerFrom, Teacher, "")
	if err != nil || out == "" {
		return nil, fmt.Errorf("the lab does not show the right answer now; `reset` builds it again (%s, line %d: %s)",
			s.Lesson.Where(st.AnswerFrom.File), st.AnswerFrom.Line, cmp.Or(out, "the script printed nothing"))
	}
	return strings.Split(out, "\n"), nil
}
