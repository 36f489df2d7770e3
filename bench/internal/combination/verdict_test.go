//go:build e2e

package combination

import (
	"fmt"
	"strings"
	"sync"
	"testing"
)

// verdict is a test that repeats its failures as its last message, each with the step in which it happened. The logs of the
// machines come before that, so the end of the output says what went wrong.
type verdict struct {
	testing.TB

	mu       sync.Mutex
	step     string
	failures []string
}

// newVerdict has to be called before anything else registers a cleanup.
func newVerdict(t testing.TB) *verdict {
	v := &verdict{TB: t, step: "set-up of the cluster"}
	t.Cleanup(func() {
		if len(v.failures) > 0 {
			t.Log(strings.Join(v.failures, "\n"))
		}
	})
	return v
}

func (v *verdict) begin(step string) {
	v.Helper()
	v.Log(step)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.step = step
}

func (v *verdict) Error(args ...any) {
	v.Helper()
	v.TB.Error(args...)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.failures = append(v.failures, fmt.Sprintf("the step %q failed: %s", v.step, strings.TrimSpace(fmt.Sprintln(args...))))
}

func (v *verdict) Errorf(format string, args ...any) {
	v.Helper()
	v.Error(fmt.Sprintf(format, args...))
}

func (v *verdict) Fatal(args ...any) {
	v.Helper()
	v.Error(args...)
	v.FailNow()
}

func (v *verdict) Fatalf(format string, args ...any) {
	v.Helper()
	v.Fatal(fmt.Sprintf(format, args...))
}
