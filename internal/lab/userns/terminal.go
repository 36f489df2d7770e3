package userns

import (
	"os"
	"os/signal"
	"runtime"

	"golang.org/x/sys/unix"
)

// inForeground reports whether standard input is a terminal whose foreground job is this process.
func inForeground() bool {
	group, err := unix.IoctlGetUint32(0, unix.TIOCGPGRP)
	return err == nil && int(group) == unix.Getpgrp()
}

// lendTerminal returns a function that takes the terminal back. A shell in a space cannot return it, because it cannot name our
// process group, and one that is killed leaves it in raw mode.
func lendTerminal() (takeBack func()) {
	mode, err := unix.IoctlGetTermios(0, unix.TCGETS)
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, unix.SIGCONT)
	return func() {
		signal.Stop(continued)
		if err == nil && len(continued) == 0 && !inForeground() { // after Ctrl-Z the terminal may belong to another job
			takeTerminal(mode)
		}
	}
}

// LeadJob makes this process the foreground job of its terminal. Some shells fail in a process group that began outside their
// PID namespace. LeadJob does nothing outside a space or without a terminal.
func LeadJob() {
	if mode, err := unix.IoctlGetTermios(0, unix.TCGETS); err == nil && unix.Getpgrp() == 0 && inForeground() && unix.Setpgid(0, 0) == nil {
		takeTerminal(mode)
	}
}

// takeTerminal puts our process group into the foreground.
func takeTerminal(mode *unix.Termios) {
	// A background job that does this is stopped, unless it blocks SIGTTOU. Ignoring that would pass on to the next shell.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var ttou, old unix.Sigset_t
	ttou.Val[0] = 1 << (unix.SIGTTOU - 1)
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &ttou, &old)
	defer unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
	_ = unix.IoctlSetPointerInt(0, unix.TIOCSPGRP, unix.Getpgrp()) // the terminal may have hung up
	_ = unix.IoctlSetTermios(0, unix.TCSETS, mode)
}
