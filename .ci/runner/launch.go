package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// grace is how long an interrupted test may take to end.
const grace = 30 * time.Second

// basePrograms are all that a test of `make test` finds on its PATH: Go, and a few programs that every Linux system has. A test
// that needs another one then fails on its author's machine too.
var basePrograms = []string{"go", "sh", "bash", "cat", "nice", "sleep"}

// result is the outcome of a job.
type result struct {
	job
	output    string
	err       error
	wall, cpu time.Duration
}

// launcher runs each test in a process of its own.
type launcher struct {
	dir      string // for test binaries, and for what tests share
	timeout  time.Duration
	isolated bool
	release  func() // of the mount point /etc/netns
}

func newLauncher(timeout time.Duration) (*launcher, error) {
	dir, err := os.MkdirTemp("", "overlayd-test-")
	if err != nil {
		return nil, err
	}
	l := &launcher{dir: dir, timeout: timeout, release: holdMountPoint(etcNetns)}
	if err := linkPrograms(l.basePath()); err != nil {
		l.close()
		return nil, err
	}
	// Without root this fails. The tests that need isolation then skip themselves.
	l.isolated = isolate(exec.Command("sh", "-c", "")).Run() == nil
	return l, nil
}

func (l *launcher) basePath() string { return filepath.Join(l.dir, "path") }

// linkPrograms fills a folder with links to those of basePrograms that the machine has.
func linkPrograms(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for _, name := range basePrograms {
		if path, err := exec.LookPath(name); err == nil {
			if err := os.Symlink(path, filepath.Join(dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *launcher) close() {
	os.RemoveAll(l.dir)
	l.release()
}

func (l *launcher) run(ctx context.Context, j job) result {
	cmd := exec.CommandContext(ctx, j.suite.binary,
		"-test.v=test2json", "-test.paniconexit0", "-test.timeout="+l.timeout.String(), "-test.run=^"+j.name+"$")
	// By default the race detector sleeps for a second at each exit.
	cmd.Dir, cmd.Env = j.suite.dir, append(os.Environ(), "OVERLAYD_TEST_SHARED="+l.dir, "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	if j.tier == fast && !j.suite.race {
		cmd.Env = append(cmd.Env, "PATH="+l.basePath())
	}
	if folder := j.engine.folder(); folder != "" {
		if _, err := os.Stat(filepath.Join(folder, "dockerd")); err != nil {
			return result{job: j, err: fmt.Errorf("the newest Docker is missing; run: sudo make deps: %w", err)}
		}
		cmd.Env = append(cmd.Env, "PATH="+folder+":"+os.Getenv("PATH"))
	}
	// The kernel divides the cores between sessions first (sched_autogroup). With one each, a test that compiles or floods
	// cannot starve the others.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if j.lowPriority {
		inBackground(cmd)
	}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = grace
	if l.isolated {
		isolate(cmd)
	}
	began := time.Now()
	output, err := cmd.CombinedOutput()
	r := result{job: j, output: string(output), err: err, wall: time.Since(began)}
	if s := cmd.ProcessState; s != nil {
		r.cpu = s.UserTime() + s.SystemTime()
	}
	return r
}
