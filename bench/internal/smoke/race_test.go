//go:build race

package smoke

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestDaemonRaces runs five daemons under the race detector. They form a cluster, carry traffic, lose their leader and stop.
func TestDaemonRaces(t *testing.T) {
	daemon, err := programtest.Racy("overlayd")
	linktest.Must(t, err)
	reports := t.TempDir()
	t.Setenv("GORACE", "atexit_sleep_ms=0 log_path="+filepath.Join(reports, "race"))
	defer func() {
		files, err := os.ReadDir(reports)
		linktest.Must(t, err)
		for _, f := range files {
			text, err := os.ReadFile(filepath.Join(reports, f.Name()))
			linktest.Must(t, err)
			t.Errorf("a daemon has a data race:\n%s", text)
		}
	}()
	runLab(t, daemon, "cluster")
}
