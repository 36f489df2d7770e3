package main

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// ticks is the time that all cores of the machine have spent.
type ticks struct{ idle, nice, all float64 }

// readTicks reads the first line of /proc/stat. Without that file, no core counts as idle.
func readTicks() (t ticks) {
	const nice, idle, iowait, steal = 2, 4, 5, 8 // columns; those after steal repeat others
	text, _ := os.ReadFile("/proc/stat")
	line, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(line) {
		n, err := strconv.ParseFloat(field, 64)
		if err != nil || i > steal {
			continue
		}
		t.all += n
		switch i {
		case idle, iowait:
			t.idle += n
		case nice:
			t.nice += n
		}
	}
	return t
}

func (t ticks) since(before ticks) ticks {
	return ticks{idle: t.idle - before.idle, nice: t.nice - before.nice, all: t.all - before.all}
}

// idleMeter returns a function that says how many cores were free since its last call. Background work yields to any test, so its
// time counts as free, unless the tests themselves have a low priority.
func idleMeter() func() float64 {
	const usualPriority = 20 // as the kernel encodes a nice value of 0
	priority, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	last := readTicks()
	return func() float64 {
		now := readTicks()
		used := now.since(last)
		last = now
		if used.all <= 0 {
			return 0
		}
		free := used.idle
		if priority >= usualPriority {
			free += used.nice
		}
		return float64(runtime.NumCPU()) * free / used.all
	}
}

// lowerPriority is a shell script that runs its arguments only on cores that nothing else wants. The kernel divides the cores
// between sessions first (sched_autogroup), so the session needs the low priority too. .ci/run does the same for the linters.
const lowerPriority = `{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"`

// inBackground gives a command the lowest priority, and a session of its own.
func inBackground(cmd *exec.Cmd) {
	cmd.Args = append([]string{"sh", "-c", lowerPriority, "sh", cmd.Path}, cmd.Args[1:]...)
	cmd.Path = "/bin/sh"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
