package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
)

const (
	// plugins is Docker's plugin directory. It is not configurable, so all engines share it.
	plugins = "/run/docker/plugins"
	// Image is the name of the only image: it has busybox and nothing else.
	Image = "box"

	closeTime = time.Minute
	stopTime  = 30 * time.Second // dockerd ends its containers first
)

// Engine is one Docker engine. Only Run is safe for concurrent use.
type Engine struct {
	dir    string
	driver string
	bridge bool
	cmd    *exec.Cmd     // nil before the first Start
	ended  chan struct{} // closed when cmd has ended
	host   *testbed.Host
}

// Missing returns an error with installation advice if a required program is not on the PATH.
func Missing() error {
	for _, name := range []string{"dockerd", "docker", "busybox"} {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("%s is not installed: apt-get install docker.io busybox-static", name)
		}
	}
	return nil
}

// Option configures an Engine.
type Option func(*Engine)

// Bridge enables Docker's default network, with docker0 and its iptables rules.
func Bridge(e *Engine) { e.bridge = true }

// New creates an engine's directory without starting it, so that overlayd can be configured with its socket paths
// first.
func New(options ...Option) (*Engine, error) {
	if err := Missing(); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "ovd") // socket paths must be short
	if err != nil {
		return nil, fmt.Errorf("make the folder of a Docker engine: %w", err)
	}
	e := &Engine{dir: dir, driver: "overlayd-" + filepath.Base(dir)}
	for _, o := range options {
		o(e)
	}
	return e, e.Configure("{}")
}

// Configure replaces dockerd's JSON configuration. A running dockerd reloads it asynchronously.
func (e *Engine) Configure(text string) error {
	if err := os.WriteFile(e.config(), []byte(text), 0o600); err != nil {
		return fmt.Errorf("configure dockerd: %w", err)
	}
	if e.runs() {
		return e.cmd.Process.Signal(unix.SIGHUP)
	}
	return nil
}

func (e *Engine) config() string { return filepath.Join(e.dir, "daemon.json") }

// Socket returns the path of the engine's API socket.
func (e *Engine) Socket() string { return filepath.Join(e.dir, "d.sock") }

// Driver returns the name of overlayd's network driver in this engine.
func (e *Engine) Driver() string { return e.driver }

// Plugin returns the path of the driver socket that overlayd must listen on.
func (e *Engine) Plugin() string { return filepath.Join(plugins, e.driver+".sock") }

// Start starts dockerd on a host, also after Stop or Kill, and waits until it answers.
func (e *Engine) Start(ctx context.Context, h *testbed.Host) error {
	log, err := os.OpenFile(e.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("open the log of dockerd: %w", err)
	}
	defer log.Close()
	cmd := exec.Command("dockerd", "--config-file", e.config(), "--data-root", e.dir+"/data",
		"--exec-root", e.dir+"/exec", "--pidfile", e.dir+"/pid",
		"--host", "unix://"+e.Socket(), "--containerd-namespace", e.driver, "--containerd-plugins-namespace", e.driver+"-p",
		"--storage-driver", "vfs")
	if !e.bridge {
		cmd.Args = append(cmd.Args, "--bridge", "none", "--iptables=false", "--ip-forward=false")
	}
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(os.Environ(), "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1") // there is no registry to ask
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}                    // the lab handles Ctrl-C itself
	if err := h.Start(cmd); err != nil {
		return fmt.Errorf("start dockerd on %s: %w", h.Name(), err)
	}
	ended := make(chan struct{})
	go func() { // waiter
		defer close(ended)
		_ = cmd.Wait() // its log has the cause
	}()
	e.cmd, e.ended, e.host = cmd, ended, h
	if err := testbed.Await(ctx, "the Docker engine of "+h.Name(), func(ctx context.Context) (bool, error) {
		if !e.runs() {
			return false, errors.New("dockerd has ended")
		}
		_, err := e.Run(ctx, nil, "version")
		return err == nil, err
	}); err != nil {
		return fmt.Errorf("%w; the end of its log:\n%s", err, e.LogTail())
	}
	if _, err := e.Run(ctx, nil, "image", "inspect", Image); err == nil {
		return nil
	}
	archive, err := image()
	if err != nil {
		return err
	}
	_, err = e.Run(ctx, archive, "import", "-", Image)
	return err
}

// Run runs the docker CLI against the engine and returns its output. An error includes the output too.
func (e *Engine) Run(ctx context.Context, stdin []byte, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "docker", append([]string{"--host", "unix://" + e.Socket()}, args...)...)
	cmd.Stdin = bytes.NewReader(stdin)
	b, err := cmd.CombinedOutput()
	out := strings.TrimSpace(string(b))
	if err != nil {
		err = fmt.Errorf("docker %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return out, err
}

// Stop shuts down dockerd and its containers gracefully.
func (e *Engine) Stop() error { return e.end(unix.SIGTERM) }

// Kill sends dockerd SIGKILL, like the OOM killer. Containers keep running.
func (e *Engine) Kill() error {
	if err := e.end(unix.SIGKILL); err != nil {
		return err
	}
	// containerd dies too. In a PID namespace without an init it stays a zombie, which the next dockerd would consider
	// alive.
	if err := os.Remove(filepath.Join(e.dir, "exec/containerd/containerd.pid")); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func (e *Engine) end(sig unix.Signal) error {
	if !e.runs() {
		return nil
	}
	_ = e.cmd.Process.Signal(sig) // it may have ended by itself
	select {
	case <-e.ended:
		return nil
	case <-time.After(stopTime):
		return fmt.Errorf("dockerd did not exit within %v: process %d", stopTime, e.cmd.Process.Pid)
	}
}

func (e *Engine) runs() bool {
	if e.cmd == nil {
		return false
	}
	select {
	case <-e.ended:
		return false
	default:
		return true
	}
}

// Close stops the engine and its containers, and removes their files.
func (e *Engine) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTime)
	defer cancel()
	var errs []error
	if e.cmd != nil {
		if !e.runs() { // only a running engine can remove leftover containers
			errs = append(errs, e.Start(ctx, e.host))
		}
		_, _ = e.Run(ctx, nil, "swarm", "leave", "--force") // fails if it is not in a Swarm
		errs = append(errs, e.removeAll(ctx, []string{"ps", "--all", "--quiet"}, "rm", "--force"))
		if ids, err := e.Run(ctx, nil, "plugin", "ls", "--quiet", "--no-trunc"); err == nil && ids != "" {
			errs = append(errs, e.removeAll(ctx, []string{"plugin", "ls", "--quiet"}, "plugin", "rm", "--force"))
			for _, id := range strings.Fields(ids) {
				errs = append(errs, os.RemoveAll(filepath.Join(plugins, id)))
			}
		}
		errs = append(errs, e.Stop())
	}
	errs = append(errs, e.unmount(), os.RemoveAll(e.dir))
	if err := os.Remove(e.Plugin()); err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("take down the Docker engine in %s: %w", e.dir, err)
	}
	return nil
}

// removeAll removes objects until none is listed. A removal fails while the Swarm is removing the same task.
func (e *Engine) removeAll(ctx context.Context, list []string, remove ...string) error {
	return testbed.Await(ctx, "an empty `docker "+strings.Join(list, " ")+"`", func(ctx context.Context) (bool, error) {
		ids, err := e.Run(ctx, nil, list...)
		if err == nil && ids != "" {
			_, err = e.Run(ctx, nil, append(remove, strings.Fields(ids)...)...)
		}
		return err == nil, err
	})
}

// unmount removes the mounts that dockerd has left below its folder.
func (e *Engine) unmount() error {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	var errs []error
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 4 && strings.HasPrefix(f[4], e.dir+"/") {
			if err := unix.Unmount(f[4], unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) { // already unmounted with its parent
				errs = append(errs, fmt.Errorf("unmount %s: %w", f[4], err))
			}
		}
	}
	return errors.Join(errs...)
}

func (e *Engine) log() string { return filepath.Join(e.dir, "log") }

// LogTail returns the end of dockerd's log.
func (e *Engine) LogTail() string {
	const most = 6000
	b, _ := os.ReadFile(e.log())
	return string(b[max(0, len(b)-most):])
}
