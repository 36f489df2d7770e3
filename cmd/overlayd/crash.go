package main

import (
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

// abortOnCrash makes a panic or a fatal error end the process with SIGABRT. By default Go exits with 2, which is exitConfig, and systemd
// does not restart the service after that. It also disables core dumps, because they would contain keys.
func abortOnCrash() error {
	debug.SetTraceback("crash")
	if os.Geteuid() == 0 {
		// RLIMIT_CORE=0 is not enough: the kernel ignores it if core_pattern is a pipe (core(5)).
		return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
	}
	// The /proc files of a process that is not dumpable belong to root, and overlayd writes to some of its own. A limit of 1 is too
	// small for a file, and the kernel honours this one value for a pipe too (fs/coredump.c).
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_CORE, &limit); err != nil {
		return os.NewSyscallError("getrlimit", err)
	}
	limit.Cur = min(1, limit.Max)
	return os.NewSyscallError("setrlimit", unix.Setrlimit(unix.RLIMIT_CORE, &limit))
}
