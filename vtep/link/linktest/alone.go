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

// Alone reruns the test in a child process with a new network namespace and the loopback device up. It returns true in
// the child. In the parent it returns false after the child has exited:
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
		_, reason, _ := strings.Cut(before[strings.LastIndex(before, "\n")+1:], ": ") // after the file and line
		t.Skip(reason)
	}
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Fatalf("in a process of its own: %v\n%s", err, out)
	}
	t.Logf("in a process of its own:\n%s", out)
	return false
}
