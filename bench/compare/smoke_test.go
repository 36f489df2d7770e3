package compare

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/bench/internal/programtest"
)

// binary and tool are overlayd and overlayctl, built from this tree; "" without root.
var binary, tool string

func TestMain(m *testing.M) { os.Exit(testMain(m)) }

func testMain(m *testing.M) int {
	if os.Geteuid() == 0 {
		defer programtest.Remove()
		var err, toolErr error
		binary, err = programtest.Path("overlayd")
		tool, toolErr = programtest.Path("overlayctl")
		if err := errors.Join(err, toolErr); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	code := m.Run()
	if err := goleak.Find(); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// root skips a test that makes namespaces, or fails it where CI=true.
func root(t *testing.T) {
	t.Helper()
	if os.Geteuid() == 0 {
		t.Cleanup(func() { nothingRuns(t) })
		return
	}
	if os.Getenv("CI") == "true" {
		t.Fatal("needs root")
	}
	t.Skip("needs root")
}

// nothingRuns looks for processes that were left behind.
func nothingRuns(t *testing.T) {
	t.Helper()
	tasks, err := filepath.Glob("/proc/self/task/*/children")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range tasks {
		text, _ := os.ReadFile(f) // the thread may be gone
		if len(bytes.TrimSpace(text)) > 0 {
			t.Errorf("processes %s, started by this test, still run", text)
		}
	}
}

// bench runs the command.
func bench(t *testing.T, args ...string) (stdout, stderr string, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	top := &cobra.Command{Use: "ctl", SilenceErrors: true, SilenceUsage: true}
	top.AddCommand(Command())
	var out, errs bytes.Buffer
	top.SetOut(&out)
	top.SetErr(&errs)
	top.SetArgs(append([]string{"bench"}, args...))
	err = top.ExecuteContext(ctx)
	return out.String(), errs.String(), err
}

// TestCheck asks for floors that were not measured.
func TestCheck(t *testing.T) {
	root(t)
	args := []string{"--contenders", "veth", "--workloads", "rtt-tcp", "--rounds", "1", "--duration", "100ms", "--warmup", "0"}
	out, _, err := bench(t, args...)
	if err != nil || !strings.Contains(out, "Not measured: tcp-1, ") || !strings.Contains(out, "\n  kernel ") {
		t.Errorf("%v\n%s", err, out)
	}
	out, _, err = bench(t, append(args, "--check")...)
	if err == nil || !strings.Contains(err.Error(), "15 of 15 floors and limits") || !strings.Contains(out, "Floors") {
		t.Errorf("with --check: %v\n%s", err, out)
	}
}
