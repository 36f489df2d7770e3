package userns

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Command is a run of this program in a space. It inherits the environment and the working directory.
type Command struct {
	Args  []string    // with argv[0]
	Files [3]*os.File // standard input, output and error; nil = inherited
}

// Run runs a command and returns its exit code, or 128 plus the signal that killed it. Signals to this process go to the command,
// which is killed if this process dies.
func (s *Space) Run(c Command) (int, error) {
	runtime.LockOSThread() // the parent of the command is this thread
	defer runtime.UnlockOSThread()
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGHUP)
	defer close(signals)
	defer signal.Stop(signals)
	terminal := inForeground()
	if terminal && c.Files[1] == nil {
		defer lendTerminal()()
	}
	process, err := s.spawn(c)
	if err != nil {
		return 0, fmt.Errorf("start a process in the lab's namespaces: %w", err)
	}
	go func() {
		for sig := range signals {
			if !terminal || sig == unix.SIGTERM || sig == unix.SIGHUP { // the terminal sends its keys to both of us
				_ = process.Signal(sig) // it may have exited
			}
		}
	}()
	state, err := process.Wait()
	if err != nil {
		return 0, err
	}
	if status := state.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal()), nil
	}
	return state.ExitCode(), nil
}

// child is all that the child of a fork needs. It cannot allocate.
type child struct {
	namespaces []int
	files      [3]int // -1 = inherited
	report     int    // a pipe for int32 values: the ID of the process, or a negative errno
	path, dir  *byte
	argv, env  []*byte
	mask       unix.Sigset_t
	header     unix.CapUserHeader
	caps       [2]unix.CapUserData
	word       int32
}

// spawn starts a command. Only a process with one thread may enter a user namespace, and os/exec has no hook between fork and
// exec, so this forks by itself. The calling goroutine must be locked to its thread.
func (s *Space) spawn(command Command) (*os.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	dir, _ := os.Getwd() // without one the command starts in /
	c := &child{namespaces: s.namespaces, header: unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}}
	var errs [4]error
	c.path, errs[0] = syscall.BytePtrFromString(self)
	c.dir, errs[1] = syscall.BytePtrFromString(dir)
	c.argv, errs[2] = syscall.SlicePtrFromStrings(command.Args)
	c.env, errs[3] = syscall.SlicePtrFromStrings(os.Environ())
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}
	var own, theirs unix.Stat_t
	if unix.Stat("/proc/self/ns/user", &own) == nil && unix.Fstat(s.namespaces[0], &theirs) == nil && own.Ino == theirs.Ino {
		c.namespaces = c.namespaces[1:]
	}
	for i, f := range command.Files {
		c.files[i] = -1
		if f != nil {
			c.files[i] = int(f.Fd())
		}
	}
	reports, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer reports.Close()
	c.report = int(w.Fd())

	var all unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &all, &c.mask) // Go's handlers must not run in the child
	first, errno := c.fork()
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &c.mask, nil)
	w.Close()
	runtime.KeepAlive(command.Files)
	if errno != 0 {
		return nil, errno
	}
	reap(int(first))
	return readReports(reports)
}

// readReports returns the process when it has executed the program, which closes the pipe.
func readReports(pipe io.Reader) (*os.Process, error) {
	var pid int
	var failure error
	for word := int32(0); binary.Read(pipe, binary.NativeEndian, &word) == nil; {
		if word > 0 {
			pid = int(word)
		} else {
			failure = syscall.Errno(-word)
		}
	}
	switch {
	case pid == 0:
		return nil, cmp.Or(failure, errors.New("it was killed"))
	case failure != nil:
		reap(pid)
		return nil, failure
	}
	return os.FindProcess(pid)
}

func reap(pid int) {
	for err := error(unix.EINTR); errors.Is(err, unix.EINTR); {
		_, err = unix.Wait4(pid, nil, 0, nil)
	}
}

// fork forks twice, because only children enter a PID namespace. It returns the first child, which exits at once. The second one
// is a child of the caller too. Neither returns, and neither may call into the Go runtime.
//
//go:nosplit
//go:norace
func (c *child) fork() (pid uintptr, errno syscall.Errno) {
	pid, _, errno = syscall.RawSyscall6(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0, 0, 0, 0)
	if pid != 0 || errno != 0 {
		return pid, errno
	}
	for i := 0; i < len(c.namespaces) && errno == 0; i++ {
		_, _, errno = syscall.RawSyscall6(unix.SYS_SETNS, uintptr(c.namespaces[i]), 0, 0, 0, 0, 0)
	}
	if errno == 0 {
		pid, _, errno = syscall.RawSyscall6(unix.SYS_CLONE, unix.CLONE_PARENT, 0, 0, 0, 0, 0)
	}
	if errno == 0 && pid == 0 {
		errno = c.exec()
	}
	c.word = int32(pid)
	if errno != 0 {
		c.word = -int32(errno)
	}
	syscall.RawSyscall6(unix.SYS_WRITE, uintptr(c.report), uintptr(unsafe.Pointer(&c.word)), 4, 0, 0, 0)
	for {
		syscall.RawSyscall6(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0, 0)
	}
}

// exec makes all capabilities ambient, so that they outlast execve(2) for a user who is not root, and executes the program.
//
//go:nosplit
//go:norace
func (c *child) exec() (errno syscall.Errno) {
	syscall.RawSyscall6(unix.SYS_CAPGET, uintptr(unsafe.Pointer(&c.header)), uintptr(unsafe.Pointer(&c.caps)), 0, 0, 0, 0)
	c.caps[0].Inheritable, c.caps[1].Inheritable = c.caps[0].Permitted, c.caps[1].Permitted
	_, _, errno = syscall.RawSyscall6(unix.SYS_CAPSET, uintptr(unsafe.Pointer(&c.header)), uintptr(unsafe.Pointer(&c.caps)), 0, 0, 0, 0)
	if errno != 0 {
		return errno
	}
	for capability := range uintptr(64) { // the kernel refuses those that it does not know
		syscall.RawSyscall6(unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, capability, 0, 0, 0)
	}
	for i := 0; i < len(c.files) && errno == 0; i++ {
		if c.files[i] >= 0 && c.files[i] != i {
			_, _, errno = syscall.RawSyscall6(unix.SYS_DUP3, uintptr(c.files[i]), uintptr(i), 0, 0, 0, 0)
		}
	}
	if errno != 0 {
		return errno
	}
	syscall.RawSyscall6(unix.SYS_CHDIR, uintptr(unsafe.Pointer(c.dir)), 0, 0, 0, 0, 0)
	syscall.RawSyscall6(unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0, 0)
	syscall.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&c.mask)), 0, 8, 0, 0)
	_, _, errno = syscall.RawSyscall6(unix.SYS_EXECVE,
		uintptr(unsafe.Pointer(c.path)), uintptr(unsafe.Pointer(&c.argv[0])), uintptr(unsafe.Pointer(&c.env[0])), 0, 0, 0)
	return errno
}
