//go:build e2e

package combination

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// patience bounds each command and each wait, on a machine that runs other tests too.
const patience = 150 * time.Second

// machine is a host with its own processes, /run and network stack, and a disk that outlasts them.
type machine struct {
	t      testing.TB
	number int // the last part of its addresses
	disk   string
	init   *exec.Cmd
	power  io.Closer
}

// newMachine boots a machine that has no uplink yet.
func newMachine(t testing.TB, number int) *machine {
	m := &machine{t: t, number: number, disk: t.TempDir()}
	m.boot()
	t.Cleanup(func() {
		m.cutPower()
		if !t.Failed() {
			return
		}
		logs, _ := filepath.Glob(m.disk + "/*.log")
		for _, name := range logs {
			text, _ := os.ReadFile(name)
			t.Logf("end of %s on %v:\n%s", filepath.Base(name), m.ip4(), text[max(0, len(text)-4000):])
		}
	})
	return m
}

func (m *machine) ip4() netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(m.number)}) }
func (m *machine) ip6() netip.Addr { return netip.MustParseAddr(fmt.Sprint("2001:db8::", m.number)) }

func (m *machine) boot() {
	m.t.Helper()
	m.init = exec.Command("testdata/init.sh", m.disk)
	m.init.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	power, err := m.init.StdinPipe()
	linktest.Must(m.t, err)
	out, err := m.init.StdoutPipe()
	linktest.Must(m.t, err)
	m.power, m.init.Stderr = power, m.init.Stdout
	linktest.Must(m.t, m.init.Start())
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "up\n" {
		m.t.Fatalf("boot: %s", line)
	}
}

// cutPower ends process 1. The kernel kills all others.
func (m *machine) cutPower() {
	m.power.Close()
	_ = m.init.Wait() // how it ended does not matter
}

// plug connects the machine to the bridge of lan.
func (m *machine) plug(lan *machine) {
	m.t.Helper()
	port := fmt.Sprint("p", m.number)
	_, _ = lan.try("ip", "link", "delete", port) // that of the last boot may be gone already
	// The two machines see each other's namespaces only through the test.
	out, err := exec.Command("ip", "link", "add", "eth0", "netns", m.pid(), "type", "veth", "peer", "name", port, "netns", lan.pid()).CombinedOutput()
	if err != nil {
		m.t.Fatalf("make the uplink: %v: %s", err, out)
	}
	lan.run("ip", "link", "set", port, "master", "br0", "up")
	m.sh(`ip link set eth0 address 02:00:00:00:00:%02x up; ip address add %v/24 dev eth0; ip address add %v/64 dev eth0
		ip route add default via %v; ip -6 route add default via %v`, m.number, m.ip4(), m.ip6(), lan.ip4(), lan.ip6())
}

func (m *machine) pid() string { return strconv.Itoa(m.init.Process.Pid) }

// path is how the test reaches a file of the machine.
func (m *machine) path(name string) string { return "/proc/" + m.pid() + "/root" + name }

// netns is the path of the machine's network namespace.
func (m *machine) netns() string { return "/proc/" + m.pid() + "/ns/net" }

func (m *machine) command(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", append([]string{"--target", m.pid(), "--mount", "--net", "--pid"}, args...)...)
}

// try runs a command on the machine and returns its standard output.
func (m *machine) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	var out, errs strings.Builder
	cmd := m.command(ctx, args...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &errs, time.Second
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%v: %s: %w: %s%s", m.ip4(), strings.Join(args, " "), err, &out, &errs)
	}
	return strings.TrimSpace(out.String()), nil
}

// run is try for what has to succeed.
func (m *machine) run(args ...string) string {
	m.t.Helper()
	out, err := m.try(args...)
	linktest.Must(m.t, err)
	return out
}

func (m *machine) sh(format string, args ...any) string {
	m.t.Helper()
	return m.run("bash", "-ec", fmt.Sprintf(format, args...))
}

// await repeats a command until it succeeds.
func (m *machine) await(args ...string) {
	m.t.Helper()
	await(m.t, func() error { _, err := m.try(args...); return err })
}

// startService runs a program in the background, as a child of process 1.
func (m *machine) startService(name string, args ...string) {
	m.t.Helper()
	m.run(append([]string{"bash", "-c", `"${@:3}" >>"$1" 2>&1 </dev/null & echo $! >"$2"`, "bash", m.disk + "/" + name + ".log", "/run/service-" + name}, args...)...)
}

// stopService ends it in order.
func (m *machine) stopService(name string) {
	m.t.Helper()
	m.sh(`pid=$(</run/service-%s); kill $pid; while kill -0 $pid 2>/dev/null; do sleep 0.1; done`, name)
}

// await repeats a check until it has no error.
func await(t testing.TB, check func() error) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(250 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("after %v:\n%v", patience, err)
		}
	}
}
