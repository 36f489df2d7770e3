package consensus

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

// tempo is the Raft timing for tests. In virtual time a slow machine cannot miss it.
var tempo = Timing{Heartbeat: 200 * time.Millisecond, Election: 200 * time.Millisecond}

// inTime runs the test of a cluster in virtual time.
func inTime(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	virtualtest.Run(t, f)
}
