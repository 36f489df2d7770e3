//go:build soak

package interop

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestDebianKernel is `make stock`. It runs the tests of that tier on Debian's kernel under qemu, without KVM.
//
// OVERLAYD_DEBIAN is the release, 12 or 13, and OVERLAYD_KERNEL the file of another linux-image package. OVERLAYD_GUEST_RUN selects
// among the tests, and OVERLAYD_GUEST_PACKAGES among the packages.
func TestDebianKernel(t *testing.T) {
	if goruntime.GOARCH != "amd64" {
		linktest.Skip(t, "needs amd64")
	}
	linktest.Need(t, "wg", "/usr/lib/cni/ptp")
	g := newGuest(t, "amd64")
	g.run(g.list("stock", ".", "./..."))
}

// TestArm64 runs the packet path of the arm64 build on Debian's arm64 kernel. It includes the checks of the BPF programs, which
// another JIT compiles there, and the checksum, which has no assembly there. The variables of TestDebianKernel apply.
func TestArm64(t *testing.T) {
	const (
		tests    = "^TestKernelForwarding$|^TestUplinks$|^TestDoctorAloneConntrack$|^TestTracer|Checks$|^TestSum"
		packages = "./dataplane/checksum ./vtep/internal/datapath/tables ./cmd/internal/diagnosis/kerneldrops ./bench/interop"
	)
	// These need UDP segmentation offload on tun devices, which came with Linux 6.2.
	needNewerKernel := []string{"TestVPNDeliveryChecks", "TestVPNInnerUDPChecks"}
	g := newGuest(t, "arm64")
	all := g.list("test,e2e", tests, packages)
	g.run(slices.DeleteFunc(all, func(x guestTest) bool { return slices.Contains(needNewerKernel, x.Name) }))
}

// guest is a virtual machine that has yet to boot.
type guest struct {
	t           *testing.T
	arch, suite string
	folder      string
}

// guestTest is a line of `.ci/runner -list`.
type guestTest struct {
	Package, Name string
	Path          string // a folder that comes first on its PATH, or ""
}

func newGuest(t *testing.T, arch string) *guest {
	root(t)
	linktest.Need(t, "apt-get", "busybox", "ip", "unshare", "/usr/lib/qemu/virtiofsd")
	release := cmp.Or(os.Getenv("OVERLAYD_DEBIAN"), "12")
	suite, known := map[string]string{"12": "bookworm", "13": "trixie"}[release]
	if !known {
		t.Fatalf("the release of Debian is %q: use 12 or 13", release)
	}
	return &guest{t: t, arch: arch, suite: suite, folder: t.TempDir()}
}

// goTool runs the go command in the repository, for an architecture.
func (g *guest) goTool(arch string, args ...string) []byte {
	g.t.Helper()
	cmd := exec.CommandContext(g.t.Context(), "go", args...)
	cmd.Dir, cmd.Env, cmd.Stderr = "../..", append(programtest.Env(), "GOARCH="+arch), g.t.Output()
	out, err := cmd.Output()
	if err != nil {
		g.t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
	return out
}

// list asks the runner for tests.
func (g *guest) list(tiers, pattern, packages string) (tests []guestTest) {
	pattern = cmp.Or(os.Getenv("OVERLAYD_GUEST_RUN"), pattern)
	packages = cmp.Or(os.Getenv("OVERLAYD_GUEST_PACKAGES"), packages)
	args := []string{"run", "./.ci/runner", "-list", "-tiers", tiers, "-run", pattern, "-docker", os.Getenv("OVERLAYD_DOCKER")}
	for line := range bytes.Lines(g.goTool(goruntime.GOARCH, append(args, strings.Fields(packages)...)...)) {
		var x guestTest
		linktest.Must(g.t, json.Unmarshal(line, &x))
		tests = append(tests, x)
	}
	return tests
}

// prepare builds the programs and the tests, because the guest is too slow for that. It writes the script that runs each test in a
// process of its own.
func (g *guest) prepare(tests []guestTest) {
	files := filepath.Join(g.folder, "test")
	linktest.Must(g.t, os.Mkdir(files, 0o755))
	for _, name := range []string{"overlayd", "overlayctl", "overlayd-cni", "overlayd-kube", "overlayd-swarm"} {
		g.goTool(g.arch, "build", "-ldflags=-s", "-o", files, "./cmd/"+name)
		linktest.Must(g.t, os.WriteFile(filepath.Join(files, name+".lock"), []byte("done"), 0o600)) // for programtest.Once
	}
	script := fmt.Sprintf("export CI=true %s=1 OVERLAYD_TEST_SHARED=/test RAPID_SEED=%s\n", guestEnv, printable.Shell(cmp.Or(os.Getenv("RAPID_SEED"), "1")))
	built := map[string]bool{}
	for _, x := range tests {
		binary := strings.ReplaceAll(x.Package, "/", "-") + ".test"
		if !built[binary] {
			g.goTool(g.arch, "test", "-c", "-tags=e2e,stock", "-vet=off", "-ldflags=-s", "-o", filepath.Join(files, binary), "./"+x.Package)
			built[binary] = true
		}
		path := ""
		if x.Path != "" {
			path = printable.Shell(x.Path) + ":"
		}
		script += fmt.Sprintf("cd /source/%s && PATH=%s$PATH /test/%s -test.v -test.timeout 30m -test.run '^%s$' || failed=1\n", x.Package, path, binary, x.Name)
	}
	linktest.Must(g.t, os.WriteFile(files+"/run.sh", []byte(script+"exit ${failed:-0}\n"), 0o644))
}

// run boots the guest, and requires that each test passes in it.
func (g *guest) run(tests []guestTest) {
	t := g.t
	g.prepare(tests)

	// A hypervisor's bridge connects the guest's cards. They leave checksums to it, but cannot segment tunnels.
	hypervisor := emptyContainer(t, "hypervisor")
	shell(t, hypervisor, `ip link add br0 up type bridge mcast_snooping 0
		for card in card0 card1; do ip tuntap add $card mode tap vnet_hdr; ip link set $card up master br0 txqueuelen 10000; done`)
	w := clusterWire(false, 1500, "192.0.2.1", "198.51.100.1", "2001:db8:1::1", "2001:db8:2::1")
	w.capture(t, hypervisor, "card0")
	w.capture(t, hypervisor, "card1")

	var console strings.Builder
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--pid", "--mount-proc", "--kill-child",
		"testdata/guest/boot.sh", g.arch, g.suite, g.folder, hypervisor.name, os.Getenv("OVERLAYD_KERNEL"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Stdout = io.MultiWriter(&console, t.Output())
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != nil {
		t.Fatalf("boot the guest: %v", err)
	}

	text := strings.ReplaceAll(console.String(), "\r", "")
	for _, x := range tests {
		if !strings.Contains(text, "\n--- PASS: "+x.Name+" (") {
			t.Errorf("%s %s has not passed in the guest", x.Package, x.Name)
		}
	}
	if !strings.Contains(text, "\nexit code 0\n") {
		t.Error("the guest has not ended with the exit code 0")
	}
	if strings.Contains(text, "TestUplinks/virtio") {
		w.wantSegments(t)
	}
}
