package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
)

const (
	// initName is the name under which the runner is process 1 of a test.
	initName = "runner-init"
	etcNetns = "/etc/netns"
)

// holdMountPoint creates a folder if it is missing. The last runner that releases it removes it again, because that also
// unmounts it for all tests. Each runner has a shared lock on the parent, and the sticky bit shows that a runner made the folder.
func holdMountPoint(dir string) (release func()) {
	parent, err := os.Open(filepath.Dir(dir))
	if err != nil {
		return func() {}
	}
	// After an error the tests run without isolation.
	_ = syscall.Flock(int(parent.Fd()), syscall.LOCK_SH)
	_ = os.Mkdir(dir, 0o755|os.ModeSticky)
	return func() {
		defer parent.Close()
		info, err := os.Stat(dir)
		if err == nil && info.Mode()&os.ModeSticky != 0 && syscall.Flock(int(parent.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			os.Remove(dir)
		}
	}
}

// isolate makes a command run in PID and mount namespaces of its own. All its processes end with it.
func isolate(cmd *exec.Cmd) *exec.Cmd {
	cmd.Args = append([]string{initName, cmd.Path}, cmd.Args[1:]...)
	cmd.Path = "/proc/self/exe"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	return cmd
}

// actAsInit returns unless isolate has started this process.
func actAsInit() {
	if os.Args[0] != initName {
		return
	}
	code, err := runInit(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "runner:", err)
	}
	os.Exit(code)
}

// runInit runs a command, reaps orphans until it ends, and returns its exit code.
func runInit(args []string) (int, error) {
	if err := mountAll(); err != nil {
		return 1, err
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCHLD)
	p, err := os.StartProcess(args[0], args, &os.ProcAttr{Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}})
	if err != nil {
		return 1, err
	}
	for sig := range signals {
		if sig != syscall.SIGCHLD {
			_ = p.Signal(sig) // it may have ended
		}
		for {
			var status syscall.WaitStatus
			pid, _ := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
			if pid <= 0 {
				break
			}
			if pid == p.Pid && status.Signaled() {
				return 1, fmt.Errorf("it ended by the signal %q", status.Signal())
			} else if pid == p.Pid {
				return status.ExitStatus(), nil
			}
		}
	}
	panic("unreachable")
}

// mountAll gives the namespace its own /proc, /run and /etc/netns.
func mountAll() error {
	if err := syscall.Mount("", "/", "", syscall.MS_PRIVATE|syscall.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}
	// Tests download modules, and resolv.conf is often a link into /run.
	resolver, _ := filepath.EvalSymlinks("/etc/resolv.conf")
	servers, _ := os.ReadFile(resolver)
	for _, m := range [][3]string{{"proc", "/proc", ""}, {"tmpfs", "/run", "mode=755"}, {"tmpfs", etcNetns, "mode=755"}} {
		if err := syscall.Mount(m[0], m[1], m[0], 0, m[2]); err != nil {
			return fmt.Errorf("mount %s: %w", m[1], err)
		}
	}
	if !strings.HasPrefix(resolver, "/run/") {
		return nil
	}
	return errors.Join(os.MkdirAll(filepath.Dir(resolver), 0o755), os.WriteFile(resolver, servers, 0o644))
}
