package compare

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// processCPU returns the total CPU time of a process.
func processCPU(pid int) (time.Duration, error) {
	// The clock ID is the complement of the PID, shifted left by three bits. The low bits select CPUCLOCK_SCHED (2);
	// see the kernel's include/linux/posix-timers_types.h.
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|2, &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}
