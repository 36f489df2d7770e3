//go:build !race

package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// Clusters are tested in virtual time. Before Go 1.27, testing/synctest does not work with the race detector, so
// shorter versions of the tests then run in real time.

const virtualTime = true

// tempo is the Raft timing for tests. In virtual time a slow machine cannot miss it.
var tempo = Timing{Heartbeat: 200 * time.Millisecond, Election: 200 * time.Millisecond}

func inTime(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	synctest.Test(t, f)
}
