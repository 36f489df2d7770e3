//go:build linux

package linktest

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const aloneVariable = "OVERLAYD_TEST_ALONE"

// Alone runs the test again in a process of its own, whose network namespace is new and for all of its goroutines, with the
// loopback device up. It is true there. Where it is false that process has ended, and the test has nothing left to do:
//
//	if !linktest.Alone(t) {
//		return
//	}
func Alone(t *testing.T) bool {
	t.Helper()
	if os.Getenv(aloneVariable) == t.Name() {
		Must(t, netlink.LinkSetUp(Device(t, "lo")))
		return true
	}
	cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), aloneVariable+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, unix.EPERM) {
		Skip(t, "needs root: network namespaces")
	}
	if err == nil && strings.Contains(string(out), "--- SKIP: "+t.Name()) {
		before, _, _ := strings.Cut(string(out), "\n--- SKIP: "+t.Name())
		_, reason, _ := strings.Cut(before[strings.LastIndex(before, "\n")+1:], ": ") // behind file and line
		t.Skip(reason)
	}
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Fatalf("in a process of its own: %v\n%s", err, out)
	}
	t.Logf("in a process of its own:\n%s", out)
	return false
}
