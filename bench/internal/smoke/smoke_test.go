package smoke

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestMain(m *testing.M) {
	defer programtest.Remove()
	m.Run()
}

// refused matches the errors of a machine that allows no lab without root. They name the fix.
var refused = regexp.MustCompile(`(create the lab's namespaces|overlayd needs TAP devices): .*`)

// runLab runs a scenario, whose checks must pass, and returns what it prints. The deadlines allow for a busy machine.
func runLab(t *testing.T, daemon, scenario string) string {
	t.Helper()
	ctl, err := programtest.Path("overlayctl")
	linktest.Must(t, err)
	cmd := exec.CommandContext(t.Context(), ctl, "lab", "run", "--overlayd", daemon, "--slack", "10", "--transfer", "16", scenario)
	out, err := cmd.CombinedOutput()
	if reason := refused.Find(out); err != nil && reason != nil && os.Geteuid() != 0 {
		linktest.Skip(t, "%s", reason)
	}
	if err != nil || !strings.Contains(string(out), " checks passed") {
		t.Fatalf("lab run %s: %v\n%s", scenario, err, out)
	}
	return string(out)
}

// TestNarrowHop has a cluster carry TCP and UDP between containers, across a router that silently drops packets above 1400 bytes.
func TestNarrowHop(t *testing.T) {
	daemon, err := programtest.Path("overlayd")
	linktest.Must(t, err)
	out := runLab(t, daemon, "narrow-hop")
	for _, want := range []string{"1350", "16 MB and 16 MB"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}
