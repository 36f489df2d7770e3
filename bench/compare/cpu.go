package compare

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// processCPU is what a process has used since its start.
func processCPU(pid int) (time.Duration, error) {
	// The number of the clock of a process: its complement above three bits, of which 2 says that the scheduler's own
	// count is meant (CPUCLOCK_SCHED in the kernel's include/linux/posix-timers_types.h).
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|2, &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}
