//go:build soak

package interop

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestDebianKernel runs the tests that depend on the kernel on Debian 12's Linux 6.1 under qemu, without KVM. OVERLAYD_KERNEL names
// the file of another linux-image package, and OVERLAYD_GUEST_RUN selects other tests.
func TestDebianKernel(t *testing.T) {
	if goruntime.GOARCH != "amd64" {
		linktest.Skip(t, "needs amd64")
	}
	linktest.Need(t, "qemu-system-x86_64", "dash", "wg", "/usr/lib/cni/ptp")
	runGuest(t, "amd64", "^TestKernelForwarding$/default|^TestUplinks$|^TestDoctorAloneConntrack$|^TestTracer|^TestPolicy$|^TestPairs$", "vtep/internal/sandbox")
}

// TestArm64 runs the packet path of the arm64 build on Debian's arm64 kernel. It includes the checks of the BPF programs, which
// another JIT compiles there, and the checksum, which has no assembly there. The variables of TestDebianKernel apply.
func TestArm64(t *testing.T) {
	linktest.Need(t, "qemu-system-aarch64")
	runGuest(t, "arm64", "^TestKernelForwarding$/default|^TestTracer|Checks$|^TestSum", "dataplane/checksum", "vtep/internal/datapath/tables")
}

// needsNewerKernel needs UDP segmentation offload on tun devices, which came with Linux 6.2.
const needsNewerKernel = "^TestVPNDeliveryChecks$"

// runGuest boots a guest and runs tests in it: those of some packages, of the drop tracer and of this package.
func runGuest(t *testing.T, arch, tests string, packages ...string) {
	root(t)
	linktest.Need(t, "apt-get", "busybox", "ip")
	folder := t.TempDir()
	files := filepath.Join(folder, "root", "test")
	linktest.Must(t, os.MkdirAll(files, 0o755))
	run := func(args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env = append(programtest.Env(), "GOARCH="+arch)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
		return bytes.ReplaceAll(out, []byte("\r"), nil)
	}
	for _, name := range []string{"overlayd", "overlayctl"} {
		run("go", "build", "-ldflags=-s", "-o", files, "../../cmd/"+name)
		linktest.Must(t, os.WriteFile(filepath.Join(files, name+".lock"), []byte("done"), 0o600)) // for programtest.Once
	}
	run("install", "-D", "../../docs/policy.md", folder+"/root/docs/policy.md") // TestPolicy runs its example
	tests = cmp.Or(os.Getenv("OVERLAYD_GUEST_RUN"), tests)
	script := fmt.Sprintf("export CI=true %s=1 OVERLAYD_TEST_SHARED=/test\n", guestEnv)
	for _, p := range append(packages, "cmd/internal/doctor/kerneldrops", "bench/interop") {
		name := filepath.Base(p)
		run("go", "test", "-c", "-tags=e2e", "-vet=off", "-ldflags=-s", "-o", filepath.Join(files, name), "../../"+p)
		script += fmt.Sprintf("/test/%s -test.v -test.timeout 50m -test.run '%s' -test.skip '%s' || exit\n", name, tests, needsNewerKernel)
	}
	linktest.Must(t, os.WriteFile(files+"/run.sh", []byte(script), 0o644))

	// A hypervisor's bridge connects the guest's cards. They leave checksums to it, but cannot segment tunnels.
	hypervisor := emptyContainer(t, "hypervisor")
	shell(t, hypervisor, `ip link add br0 up type bridge mcast_snooping 0
		for card in card0 card1; do ip tuntap add $card mode tap vnet_hdr; ip link set $card up master br0 txqueuelen 10000; done`)
	w := clusterWire(false, 1500, "192.0.2.1", "198.51.100.1", "2001:db8:1::1", "2001:db8:2::1")
	w.capture(t, hypervisor, "card0")
	w.capture(t, hypervisor, "card1")

	console := run("testdata/guest/boot.sh", arch, folder, hypervisor.name, os.Getenv("OVERLAYD_KERNEL"))
	t.Logf("%s", console)
	if !bytes.Contains(console, []byte("--- PASS: ")) || !bytes.Contains(console, []byte("\nexit code 0\n")) {
		t.Error("the test failed in the guest")
	}
	if strings.Contains(tests, "|^TestUplinks$|") || bytes.Contains(console, []byte("TestUplinks/virtio")) {
		w.wantSegments(t)
	}
}
