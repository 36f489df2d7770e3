//go:build e2e

package interop

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	lab "github.com/overlayd/overlayd/bench/testbed"
)

// actAsEnv makes the test binary restrict its environment and then exec the program in its arguments.
const actAsEnv = "OVERLAYD_INTEROP_TEST_ACT_AS"

// The values of actAsEnv.
const (
	withoutTun   = "without-tun"       // /dev/net is empty
	withoutAdmin = "without-net-admin" // CAP_NET_ADMIN is gone for good
	steering     = "steering"          // all that comes in by any device is handled by one CPU; starts no program
)

// actAs does not return.
func actAs(part string) {
	goruntime.LockOSThread() // only this thread gets the private mount namespace
	err := func() error {
		switch part {
		case withoutTun:
			if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
				return err
			}
			if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
				return err
			}
			if err := unix.Mount("none", "/dev/net", "tmpfs", 0, ""); err != nil {
				return err
			}
		case withoutAdmin:
			// After exec, root gets only the capabilities in the bounding set (capabilities(7)).
			if err := unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_NET_ADMIN, 0, 0, 0); err != nil {
				return err
			}
		case steering:
			if err := steer(); err != nil {
				return err
			}
			os.Exit(0)
		default:
			return fmt.Errorf("unknown part %q", part)
		}
		if err := os.Unsetenv(actAsEnv); err != nil {
			return err
		}
		return unix.Exec(os.Args[1], os.Args[1:], os.Environ())
	}()
	fmt.Fprintf(os.Stderr, "acting as %s: %v\n", part, err)
	os.Exit(99)
}

// steer directs all receive processing in this namespace to the first CPU. Otherwise it runs on the sender's CPU, and a
// migration reorders packets.
func steer() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	// A sysfs shows the devices of the namespace in which it was mounted.
	if err := unix.Mount("sysfs", "/sys", "sysfs", 0, ""); err != nil {
		return err
	}
	err := steerAll()
	// The kernel takes the entries of a device away for a moment now and then, as when its name or namespace changes.
	for end := time.Now().Add(5 * time.Second); errors.Is(err, fs.ErrNotExist) && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
		err = steerAll()
	}
	return err
}

func steerAll() error {
	queues, err := filepath.Glob("/sys/class/net/*/queues/rx-*/rps_cpus")
	if err != nil || len(queues) == 0 {
		return fmt.Errorf("look for receive queues: %d, %w", len(queues), err)
	}
	for _, q := range queues {
		if err := os.WriteFile(q, []byte("1"), 0); err != nil {
			return err
		}
	}
	return nil
}

// running is a daemon that a test starts directly, because it needs a custom configuration or is expected to fail.
type running struct {
	cmd    *exec.Cmd
	dir    string // of its configuration and socket, made for it
	socket string
	ready  chan struct{} // closed with READY=1
	ended  chan struct{} // closed when it has ended

	mu     sync.Mutex
	stderr bytes.Buffer
	told   []string // sd_notify messages
}

// Write takes the standard error of the daemon.
func (r *running) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stderr.Write(b)
}

func (r *running) log() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stderr.String()
}

// state returns the daemon's sd_notify messages.
func (r *running) state() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string(nil), r.told...)
}

// configHead gives a configuration its own socket and disables metrics.
const configHead = "socket: %s\nmetrics: \"\"\n"

// launch starts a daemon on a host. part is empty or one of the parts of actAs. It is killed with the test if
// it has not ended before.
func launch(t *testing.T, h *lab.Host, config, part string, args ...string) *running {
	t.Helper()
	return launchOf(t, program(t), h, config, part, args...)
}

// launchOf is launch with the daemon of another release.
func launchOf(t *testing.T, overlayd string, h *lab.Host, config, part string, args ...string) *running {
	t.Helper()
	// Not t.TempDir, whose path may be too long for a socket.
	dir, err := os.MkdirTemp("", "ovl")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	// The socket is in a subdirectory that the daemon must create and remove.
	r := &running{dir: dir, socket: filepath.Join(dir, "run", "api.sock"), ready: make(chan struct{}), ended: make(chan struct{})}
	file := filepath.Join(dir, "overlayd.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, configHead+"%s", r.socket, config), 0o600); err != nil {
		t.Fatal(err)
	}
	args = append([]string{overlayd, "--config", file}, args...)
	manager := filepath.Join(dir, "notify")
	notify, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram", Name: manager})
	if err != nil {
		t.Fatal(err)
	}
	env := append(os.Environ(), "NOTIFY_SOCKET="+manager)
	if part != "" {
		self, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		args = append([]string{self}, args...)
		env = append(env, actAsEnv+"="+part)
	}
	r.cmd = exec.Command(args[0], args[1:]...)
	r.cmd.Env, r.cmd.Stderr, r.cmd.Stdout, r.cmd.Dir = env, r, r, "/"
	listening := make(chan struct{})
	go func() { // listener: ends with the socket
		defer close(listening)
		r.listen(notify)
	}()
	if err := h.Start(r.cmd); err != nil {
		notify.Close()
		<-listening
		t.Fatal(err)
	}
	go func() { // waiter
		_ = r.cmd.Wait() // how it ended is in ProcessState
		notify.Close()
		<-listening
		os.Remove(manager)
		close(r.ended)
	}()
	t.Cleanup(func() {
		_ = r.cmd.Process.Kill() // fails when it has ended
		<-r.ended
		if t.Failed() {
			t.Logf("log of overlayd on %s:\n%s", h.Name(), r.log())
		}
	})
	return r
}

// listen records the daemon's sd_notify messages.
func (r *running) listen(notify *net.UnixConn) {
	buf := make([]byte, 4096)
	for {
		n, err := notify.Read(buf)
		if err != nil {
			return
		}
		r.mu.Lock()
		for _, line := range lines(string(buf[:n])) {
			if line == "READY=1" {
				close(r.ready)
			}
			r.told = append(r.told, line)
		}
		r.mu.Unlock()
	}
}

// start launches a daemon and waits until it says that it is ready.
func start(t *testing.T, h *lab.Host, config string, args ...string) *running {
	t.Helper()
	return ready(t, launch(t, h, config, "", args...))
}

func ready(t *testing.T, r *running) *running {
	t.Helper()
	select {
	case <-r.ready:
	case <-r.ended:
		t.Fatalf("overlayd ended with code %d before it was ready", r.code())
	case <-within(t).Done():
		t.Fatal("overlayd did not get ready")
	}
	return r
}

// wait waits for the end and returns the exit code.
func (r *running) wait(t *testing.T) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	select {
	case <-r.ended:
	case <-ctx.Done():
		t.Fatalf("overlayd, process %d, does not end", r.cmd.Process.Pid)
	}
	return r.code()
}

// code is the exit code, -1 after a signal; the daemon must have ended.
func (r *running) code() int { return r.cmd.ProcessState.ExitCode() }

// terminate asks the daemon to end and waits.
func (r *running) terminate(t *testing.T) int {
	t.Helper()
	if err := r.cmd.Process.Signal(unix.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		t.Fatal(err)
	}
	return r.wait(t)
}

// fails expects that the daemon ends by itself, with this exit code and one line that has all of the words.
func (r *running) fails(t *testing.T, code int, words ...string) {
	t.Helper()
	if got := r.wait(t); got != code {
		t.Errorf("exit code %d, want %d", got, code)
	}
	text := r.log()
	if strings.Count(text, "\n") != 1 || !strings.HasPrefix(text, "overlayd: ") {
		t.Errorf("want one line, and got:\n%s", text)
	}
	for _, w := range words {
		if !strings.Contains(text, w) {
			t.Errorf("%q is not in the message:\n%s", w, text)
		}
	}
	if len(r.state()) > 0 {
		t.Errorf("it told the service manager %q", r.state())
	}
}
