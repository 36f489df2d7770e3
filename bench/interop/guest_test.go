//go:build soak

package interop

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestDebianKernel runs TestKernelForwarding and TestDoctorAloneConntrack on Debian 12's Linux 6.1 under qemu, without KVM. OVERLAYD_KERNEL names the file
// of another linux-image package.
func TestDebianKernel(t *testing.T) {
	daemon := program(t)
	if goruntime.GOARCH != "amd64" {
		linktest.Skip(t, "needs amd64")
	}
	linktest.Need(t, "qemu-system-x86_64", "apt-get", "busybox", "dash", "ip")
	ctl, err := buildCtl()
	folder := t.TempDir()
	files := filepath.Join(folder, "root", "test")
	linktest.Must(t, err, os.MkdirAll(files, 0o755))
	run := func(args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
		return bytes.ReplaceAll(out, []byte("\r"), nil)
	}
	// This test binary may be linked dynamically. The lock files tell package programtest that the programs are built.
	run("go", "test", "-c", "-tags=e2e", "-trimpath", "-vet=off", "-ldflags=-s", "-o", files+"/interop")
	run("cp", daemon, daemon+".lock", ctl, ctl+".lock", files)
	script := fmt.Sprintf("CI=true %s=1 OVERLAYD_TEST_SHARED=/test exec /test/interop -test.v -test.timeout 20m -test.run '^TestKernelForwarding$/default|^TestDoctorAloneConntrack$'\n", guestEnv)
	linktest.Must(t, os.WriteFile(files+"/run.sh", []byte(script), 0o644))

	console := run("testdata/guest/boot.sh", folder, os.Getenv("OVERLAYD_KERNEL"))
	t.Logf("%s", console)
	if !bytes.Contains(console, []byte("--- PASS: TestKernelForwarding/default")) || !bytes.Contains(console, []byte("\nexit code 0\n")) {
		t.Error("the test failed in the guest")
	}
}
