package consensus

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/internal/virtualtest"
)

// tempo is the Raft timing for tests. In virtual time a slow machine cannot miss it.
var tempo = Timing{Heartbeat: 200 * time.Millisecond, Election: 200 * time.Millisecond}

// inTime runs the test of a cluster in virtual time.
func inTime(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	virtualtest.Run(t, f)
}

// skipUnderRace leaves a test that simulates a long time to the build without the race detector, which is several times
// faster.
func skipUnderRace(t *testing.T) {
	t.Helper()
	if virtualtest.Race {
		t.Skip("takes too long under the race detector; it runs without it")
	}
}
