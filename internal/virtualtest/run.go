package virtualtest

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Run runs f in a synctest bubble. Under the race detector it uses one processor, so the test must not be parallel.
//
// Go 1.26 has one race detector context for all timers of a bubble, and crashes if two threads fire timers at once. With
// one processor they cannot. The detector still finds races, because it checks the order of accesses and does not need
// them to overlap.
func Run(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	if Race {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	}
	synctest.Test(t, f)
}
