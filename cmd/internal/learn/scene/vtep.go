package scene

import (
	"context"

	"github.com/overlayd/overlayd/cmd/internal/learn/ownvtep"
)

// vtep tests the student's program up to a stage.
func (s *Scene) vtep(ctx context.Context, stage string, attempt Attempt) (Result, error) {
	r, err := ownvtep.Check(ctx, s.Lab, stage, ownvtep.Program{Args: attempt.Program, Dir: attempt.Dir})
	return Result{OK: r.Passed, Expected: r.Expected, Saw: r.Saw, Detail: r.Detail}, err
}
