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

// Segment returns the command that makes a veth send packets as a wire carries them. Otherwise it passes GSO packets of any size.
// gso_max_segs alone misses those of the fast path, which have no segment count on Linux 6.18.
func Segment(device string) string {
	const offloads = "tx-udp-segmentation off tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off"
	return fmt.Sprintf("ip link set %[1]s gso_max_segs 1; ethtool -K %[1]s %[2]s", device, offloads)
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
