package hosttest

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Try runs a script, and returns all that it prints.
func Try(script string, prefix ...string) (string, error) {
	args := append(prefix, "bash", "-eo", "pipefail", "-c", script)
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// Sh is Try for a script that must succeed.
func Sh(t testing.TB, format string, args ...any) string {
	t.Helper()
	out, err := Try(fmt.Sprintf(format, args...))
	linktest.Must(t, err)
	return out
}

// Emulated reports whether the test runs in the guest of `make stock`, which is slow and has IPVS.
func Emulated() bool { return os.Getenv("OVERLAYD_TEST_GUEST") != "" }

// Patience is the time limit of one step. It is longer in the guest of `make stock`, whose CPU is emulated.
func Patience() time.Duration {
	if Emulated() {
		return 6 * time.Minute
	}
	return 2 * time.Minute
}

// Setting returns the number in an environment variable, or a default if that is not set.
func Setting(t testing.TB, name string, otherwise uint64) uint64 {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return value
}

// Await waits until check succeeds.
func Await(t testing.TB, what string, check func() error) {
	t.Helper()
	pause := 500 * time.Millisecond
	if Emulated() { // a check takes seconds of CPU time from what it waits for
		pause = 2 * time.Second
	}
	for end := time.Now().Add(Patience()); ; time.Sleep(pause) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("waited in vain for %s: %v", what, err)
		}
	}
}
