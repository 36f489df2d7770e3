package main

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestCrash crashes a process that has called abortOnCrash, with core dumps allowed. It has to end with SIGABRT and dump no core.
func TestCrash(t *testing.T) {
	const variable = "OVERLAYD_TEST_CRASH"
	crashes := map[string]func(){
		"panic":       func() { go panic("test") },
		"fatal error": func() { new(sync.Mutex).Unlock() },
		"SIGSEGV":     func() { unix.Kill(os.Getpid(), unix.SIGSEGV) },
	}
	if crash := crashes[os.Getenv(variable)]; crash != nil {
		var limit unix.Rlimit
		unix.Getrlimit(unix.RLIMIT_CORE, &limit)
		limit.Cur = limit.Max
		unix.Setrlimit(unix.RLIMIT_CORE, &limit)
		if err := abortOnCrash(); err != nil {
			t.Fatal(err)
		}
		crash()
		select {}
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for name := range crashes {
		cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestCrash$", "-test.timeout=1m")
		cmd.Dir = t.TempDir()
		cmd.Env = append(os.Environ(), variable+"="+name, "GOTRACEBACK=")
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatal(err)
		}
		status := cmd.ProcessState.Sys().(syscall.WaitStatus)
		if status.Signal() != syscall.SIGABRT || status.CoreDump() || !strings.Contains(string(out), name) {
			t.Errorf("after %s: %v, want SIGABRT without a core dump\n%.1000s", name, err, out)
		}
	}
}
