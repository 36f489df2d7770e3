package main

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// grace is how long an interrupted test may take to end.
const grace = 30 * time.Second

// result is the outcome of a job.
type result struct {
	job
	output    string
	err       error
	wall, cpu time.Duration
}

// launcher runs each test in a process of its own.
type launcher struct {
	dir       string
	timeout   time.Duration
	isolated  bool
	madeNetns bool // /etc/netns was made as a mount point
}

func newLauncher(dir string, timeout time.Duration) *launcher {
	l := &launcher{dir: dir, timeout: timeout}
	l.madeNetns = os.Mkdir(etcNetns, 0o755) == nil
	// Without root this fails. The tests that need isolation then skip themselves.
	l.isolated = isolate(exec.Command("true")).Run() == nil
	return l
}

func (l *launcher) close() {
	if l.madeNetns {
		os.Remove(etcNetns)
	}
}

func (l *launcher) run(ctx context.Context, j job) result {
	cmd := exec.CommandContext(ctx, j.binary, "-test.v=test2json", "-test.paniconexit0", "-test.timeout="+l.timeout.String(), "-test.run=^"+j.test+"$")
	cmd.Dir, cmd.Env = j.dir, testEnv(l.dir)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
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

// testEnv is the environment of a test binary. By default the race detector sleeps for a second at each exit.
func testEnv(shared string) []string {
	return append(os.Environ(), "OVERLAYD_TEST_SHARED="+shared, "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
}
