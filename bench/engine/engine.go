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
	// plugins is where every Docker engine of a machine looks for drivers. It cannot be changed.
	plugins = "/run/docker/plugins"
	// Image is the name of the only image: it has busybox and nothing else.
	Image = "box"

	closeTime = time.Minute
	stopTime  = 30 * time.Second // dockerd ends its containers first
)

// Engine is one Docker engine. Its methods are for one goroutine at a time, but for Run.
type Engine struct {
	dir    string
	driver string
	bridge bool
	cmd    *exec.Cmd     // nil before the first Start
	ended  chan struct{} // closed when cmd has ended
	host   *testbed.Host
}

// Missing says which programs an engine needs that are not there, and how they are installed.
func Missing() error {
	for _, name := range []string{"dockerd", "docker", "busybox"} {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("there is no %s here: apt-get install docker.io busybox-static", name)
		}
	}
	return nil
}

// Option changes what an engine is started with.
type Option func(*Engine)

// Bridge gives the engine the network that Docker has by default, with its device docker0 and its rules for iptables.
func Bridge(e *Engine) { e.bridge = true }

// New makes the folder of an engine. overlayd can be told of its sockets before it is there.
func New(options ...Option) (*Engine, error) {
	if err := Missing(); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "ovd") // short, as sockets want it
	if err != nil {
		return nil, fmt.Errorf("make the folder of a Docker engine: %w", err)
	}
	e := &Engine{dir: dir, driver: "overlayd-" + filepath.Base(dir)}
	for _, o := range options {
		o(e)
	}
	return e, e.Configure("{}")
}

// Configure replaces the configuration file of dockerd, which is JSON. One that runs reads it soon.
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

// Socket is where the engine listens.
func (e *Engine) Socket() string { return filepath.Join(e.dir, "d.sock") }

// Driver is the name by which containers of this engine call overlayd's driver.
func (e *Engine) Driver() string { return e.driver }

// Plugin is the socket on which overlayd has to answer the engine.
func (e *Engine) Plugin() string { return filepath.Join(plugins, e.driver+".sock") }

// Start starts dockerd on a host, also after Stop or Kill, and waits until it answers.
func (e *Engine) Start(ctx context.Context, h *testbed.Host) error {
	log, err := os.OpenFile(e.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("open the log of dockerd: %w", err)
	}
	defer log.Close()
	cmd := exec.Command("dockerd", "--config-file", e.config(), "--data-root", e.dir+"/data", "--exec-root", e.dir+"/exec", "--pidfile", e.dir+"/pid",
		"--host", "unix://"+e.Socket(), "--containerd-namespace", e.driver, "--containerd-plugins-namespace", e.driver+"-p",
		"--storage-driver", "vfs")
	if !e.bridge {
		cmd.Args = append(cmd.Args, "--bridge", "none", "--iptables=false", "--ip-forward=false")
	}
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(os.Environ(), "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1") // there is no registry to ask
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}                    // the Ctrl-C of a terminal is for the lab to act on
	if err := h.Start(cmd); err != nil {
		return fmt.Errorf("start dockerd on %s: %w", h.Name(), err)
	}
	ended := make(chan struct{})
	go func() { // waiter
		defer close(ended)
		_ = cmd.Wait() // how it ended is in its log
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

// Run runs the docker command against the engine, and returns what it writes. The error has that, too.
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

// Stop ends dockerd in order, and its containers with it.
func (e *Engine) Stop() error { return e.end(unix.SIGTERM) }

// Kill ends dockerd as the kernel does when memory is short. Containers go on.
func (e *Engine) Kill() error {
	if err := e.end(unix.SIGKILL); err != nil {
		return err
	}
	// Its containerd dies with it. Where no init reaps that, as in a bare PID namespace, the next dockerd would take it for alive.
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
		return fmt.Errorf("dockerd does not end within %v: process %d", stopTime, e.cmd.Process.Pid)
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

// Close ends the engine and its containers, and removes all that it had.
func (e *Engine) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTime)
	defer cancel()
	var errs []error
	if e.cmd != nil {
		if !e.runs() { // only an engine ends the containers that one has left
			errs = append(errs, e.Start(ctx, e.host))
		}
		_, _ = e.Run(ctx, nil, "swarm", "leave", "--force") // it may be in none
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
			if err := unix.Unmount(f[4], unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) { // it went with one above it
				errs = append(errs, fmt.Errorf("unmount %s: %w", f[4], err))
			}
		}
	}
	return errors.Join(errs...)
}

func (e *Engine) log() string { return filepath.Join(e.dir, "log") }

// LogTail is the end of the log of dockerd.
func (e *Engine) LogTail() string {
	const most = 6000
	b, _ := os.ReadFile(e.log())
	return string(b[max(0, len(b)-most):])
}
