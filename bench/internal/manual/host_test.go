//go:build e2e

package manual

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	root    = "../../../"
	timeout = time.Minute // for each command and each wait
)

func TestMain(m *testing.M) {
	defer programtest.Remove()
	m.Run()
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	linktest.Must(t, err)
	return string(text)
}

// host is a testbed host with private processes and files.
type host struct {
	t    *testing.T
	pid  int    // of its process 1
	dir  string // working directory
	home string // the path of dir on the host
}

// twoHosts starts h1 (192.0.2.1) and h2 (192.0.2.2) without daemons. They share a working directory, so no file needs copying.
func twoHosts(t *testing.T) map[string]host {
	dir := t.TempDir()
	return startHosts(t, func(h *testbed.Host) host { return host{t, boot(t, h), dir, dir} })
}

// startHosts connects h1 and h2, and calls start for each.
func startHosts(t *testing.T, start func(*testbed.Host) host) map[string]host {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	for _, program := range []string{"ip", "nsenter", "ping", "curl", "busybox", "script", "iptables"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s", program)
		}
	}
	scenario, err := testbed.Parse(fmt.Appendf(nil, `{name: manual-%d, topology: direct,
hosts: [{name: h1, underlay: [192.0.2.1/24]}, {name: h2, underlay: [192.0.2.2/24]}]}`, os.Getpid()))
	linktest.Must(t, err)
	lab, err := testbed.Up(t.Context(), scenario, testbed.Options{})
	linktest.Must(t, err)
	t.Cleanup(func() { linktest.Must(t, lab.Close()) })
	hosts := map[string]host{}
	for _, h := range lab.Hosts() {
		hosts[h.Name()] = start(h)
	}
	return hosts
}

// boot starts process 1 of a host and returns its PID.
func boot(t *testing.T, h *testbed.Host) int {
	cmd := exec.Command("testdata/init.sh")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	in, err := cmd.StdinPipe()
	linktest.Must(t, err)
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	linktest.Must(t, err, h.Start(cmd))
	t.Cleanup(func() {
		in.Close()
		linktest.Must(t, cmd.Wait())
	})
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "up\n" {
		t.Fatalf("boot %s: %s", h.Name(), line)
	}
	return cmd.Process.Pid
}

// try runs a shell command and returns its output.
func (h host) try(line string) (string, error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), timeout)
	defer cancel()
	out, err := os.CreateTemp(h.dir, "output") // a background process would keep a pipe open
	linktest.Must(h.t, err)
	defer out.Close()
	cmd := exec.CommandContext(ctx, "nsenter", "--target", strconv.Itoa(h.pid), "--mount", "--net", "--pid", "--uts", "--root", "--wd",
		"bash", "-eo", "pipefail", "-c", "cd; "+line)
	cmd.Env = []string{"HOME=" + h.home, "PATH=" + os.Getenv("PATH")}
	cmd.Stdout, cmd.Stderr = out, out
	err = cmd.Run()
	return read(h.t, out.Name()), err
}

// onTerminal returns a command line that runs line with a terminal as its output, as a reader of the manual does.
func onTerminal(line string) string {
	return "NO_COLOR=1 SHELL=bash script --quiet --return --command " + printable.Shell(line) + ` /dev/null < /dev/null | tr -d '\r'`
}

// run fails the test unless the command succeeds.
func (h host) run(line string) string {
	h.t.Helper()
	out, err := h.try(line)
	if err != nil {
		h.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return out
}

// await repeats a command until it succeeds and its output matches want.
func (h host) await(line, want string) {
	h.t.Helper()
	end := time.Now().Add(timeout)
	for tick := time.Tick(100 * time.Millisecond); ; <-tick {
		out, err := h.try(line)
		if err == nil && matches(out, want) {
			return
		}
		if time.Now().After(end) {
			h.t.Fatalf("%s: error %v, output\n%s\nwant\n%s", line, err, out, want)
		}
	}
}

// install puts overlayd and overlayctl on the PATH.
func install(t *testing.T) {
	for _, name := range []string{"overlayd", "overlayctl"} {
		path, err := programtest.Path(name)
		linktest.Must(t, err)
		t.Setenv("PATH", filepath.Dir(path)+":"+os.Getenv("PATH"))
	}
}

// startDaemon runs overlayd without arguments, as the package's service does.
func (h host) startDaemon() {
	h.run("overlayd &> /run/overlayd.log &")
	h.t.Cleanup(func() {
		if h.t.Failed() {
			h.t.Log(read(h.t, fmt.Sprintf("/proc/%d/root/run/overlayd.log", h.pid)))
		}
	})
	h.await("overlayctl status > /dev/null", "")
}
