package rig

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

//go:embed init.sh
var initScript string

// namespaces are those that a host has for itself.
const namespaces = unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC

// Spec describes a host.
type Spec struct {
	Name string
	// Dir is the working directory of the host's commands. It has the logs NAME.log and NAME.overlayd, and the disk NAME, which keeps
	// /etc, /opt, /var/lib and /var/log from one boot to the next.
	Dir string
	// Cgroups gives what Spawn starts a cgroup namespace. Otherwise the engines of two hosts would remove each other's containers.
	Cgroups bool
	// Init is a command that replaces process 1 before the host has its own files, for an init system that brings them.
	Init string
}

// Host is a machine. It has no link until it is plugged in.
type Host struct {
	Spec
	PID int // of its process 1

	t          testing.TB
	commands   io.Writer
	atPowerOff []func() // called from the last to the first
}

// New returns a host that is off. Only Sh and Until use t.
func New(t testing.TB, spec Spec) *Host { return &Host{Spec: spec, t: t} }

// Boot returns a host that runs until the end of the test. A test that fails shows the end of its log.
func Boot(t testing.TB, spec Spec) *Host {
	t.Helper()
	linktest.Root(t)
	h := New(t, spec)
	t.Cleanup(func() {
		h.PowerOff()
		if !t.Failed() {
			return
		}
		if lost := lostSwarmPeers(h.readLog(systemLog)); lost != "" {
			t.Logf("dockerd on %s lost contact with a node, which a power-off or an overloaded machine can cause:\n%s", h.Name, lost)
		}
		if tail := h.LogTail(); tail != "" {
			t.Logf("the logs of %s end with:\n%s", h.Name, tail)
		}
	})
	linktest.Must(t, h.PowerOn())
	return h
}

// MemoryDir returns a folder for Spec.Dir whose disks never make a host wait. It needs Main.
func MemoryDir(t testing.TB) string {
	t.Helper()
	linktest.Root(t)
	dir := t.TempDir()
	linktest.Must(t, unix.Mount("none", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { linktest.Must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// PowerOn boots a host that is off.
func (h *Host) PowerOn() error {
	log, err := h.openLog(systemLog)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command("bash", "-c", initScript, "init.sh", h.Name, filepath.Join(h.Dir, h.Name), h.Init)
	cmd.Dir, cmd.Stderr = h.Dir, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: namespaces}
	commands, inputErr := cmd.StdinPipe()
	booted, outputErr := cmd.StdoutPipe()
	if err := errors.Join(inputErr, outputErr); err != nil {
		return err
	}
	if h.Cgroups {
		name := cgroupName(h.Name)
		cmd.Env = append(os.Environ(), "OVERLAYD_TEST_CGROUPS="+strings.Join(cgroupDirs(name), " "))
		h.atPowerOff = append(h.atPowerOff, func() { removeCgroups(name) })
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("boot %s: %w", h.Name, err)
	}
	h.PID, h.commands = cmd.Process.Pid, commands
	h.atPowerOff = append(h.atPowerOff, func() {
		_ = cmd.Process.Kill() // the kernel then kills all other processes
		_ = cmd.Wait()
	})
	if !bufio.NewScanner(booted).Scan() {
		h.PowerOff()
		return fmt.Errorf("%s does not boot:\n%s", h.Name, h.LogTail())
	}
	return nil
}

// PowerOff cuts the host's cables, so that no connection is closed, and then ends its processes. It does nothing to a host that is off.
func (h *Host) PowerOff() {
	for _, undo := range slices.Backward(h.atPowerOff) {
		undo()
	}
	h.atPowerOff = nil
}

// The suffixes of a host's logs.
const (
	systemLog = ".log" // of process 1 and Spawn
	daemonLog = ".overlayd"
)

func (h *Host) openLog(suffix string) (*os.File, error) {
	return os.OpenFile(filepath.Join(h.Dir, h.Name+suffix), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
}

func (h *Host) readLog(suffix string) string {
	text, _ := os.ReadFile(filepath.Join(h.Dir, h.Name+suffix))
	return string(text)
}

// DaemonLog returns what the host's daemons have printed, over all boots.
func (h *Host) DaemonLog() string { return h.readLog(daemonLog) }

// LogTail returns the ends of the host's logs.
func (h *Host) LogTail() string {
	const most = 4000
	system, daemon := h.readLog(systemLog), h.DaemonLog()
	return system[max(0, len(system)-most):] + daemon[max(0, len(daemon)-most):]
}

// Path returns the name by which the test reaches a file of the host.
func (h *Host) Path(file string) string { return fmt.Sprintf("/proc/%d/root%s", h.PID, file) }

// Netns returns the path of the host's network namespace.
func (h *Host) Netns() string { return fmt.Sprintf("/proc/%d/ns/net", h.PID) }

// InNetns calls f in the network namespace that a file names.
func InNetns(path string, f func() error) error {
	ns, err := link.OpenNamespace(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(f)
}

// enter returns the arguments of nsenter for all namespaces but that of the processes.
func (h *Host) enter() []string {
	return []string{"--target", strconv.Itoa(h.PID), "--net", "--mount", "--uts", "--ipc", "--root", "--wd"}
}

// Prefix makes a command in a script run on the host.
func (h *Host) Prefix() string { return "nsenter --pid " + strings.Join(h.enter(), " ") + " " }

// Command returns a command on the host.
func (h *Host) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat([]string{"--pid"}, h.enter(), args)...)
	cmd.WaitDelay = time.Second // the end of ctx kills only nsenter
	return cmd
}

// Try runs a script on the host, and returns all that it prints.
func (h *Host) Try(format string, args ...any) (string, error) {
	limit := Patience() * 5 / 6 // so that Await can repeat a command that hangs
	return Try(fmt.Sprintf(format, args...), strings.Fields(fmt.Sprint(h.Prefix(), "timeout ", limit.Seconds()))...)
}

// Sh is Try for a script that must succeed.
func (h *Host) Sh(format string, args ...any) string {
	h.t.Helper()
	out, err := h.Try(format, args...)
	linktest.Must(h.t, err)
	return out
}

// Until repeats a script until it succeeds, as an operator does while something starts.
func (h *Host) Until(format string, args ...any) (out string) {
	h.t.Helper()
	Await(h.t, h.Name, func() (err error) {
		out, err = h.Try(format, args...)
		return err
	})
	return out
}

// Spawn makes process 1 run each line of a script in the background, as an init system runs its services.
func (h *Host) Spawn(format string, args ...any) error {
	_, err := fmt.Fprintf(h.commands, format+"\n", args...)
	return err
}

// Try runs a script in the test's own namespaces, and returns all that it prints.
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
