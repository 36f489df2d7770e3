package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// monitorSlack is the timer slack of the Go runtime's monitor thread, sysmon.
//
// sysmon sleeps while the process is idle. It wakes for the first goroutine and for each timer, and then polls every 20
// us until the process is idle again. The thread that runs the timer waits in epoll_wait, which has millisecond
// resolution and can be up to 1 ms late. With the default slack, each timer therefore causes seven to ten useless
// polls, about 120 us apart; with this slack, one or two (compare nanosleep and futex in `perf trace --tid` on an idle
// worker node). Polling takes 17 to 21 % of an idle daemon's CPU time, against 35 to 45 % with the default
// (/proc/PID/task/*/schedstat, over 30 s).
//
// In exchange, sysmon may be that much later in retaking a processor from a goroutine that is in a system call or has
// run for 10 ms. This delays a worker only if it wakes from a long sleep while such goroutines hold all other
// processors (GOMAXPROCS).
const monitorSlack = "1000000" // ns; the kernel's default is 50,000

// relaxMonitor applies monitorSlack. Threads that sysmon starts later inherit it, so their timed sleeps may last longer
// too, such as the first millisecond of a wait for packets (vtep/poll).
func relaxMonitor() error {
	id, err := monitorThread()
	if err == nil {
		err = os.WriteFile(filepath.Join("/proc", id, "timerslack_ns"), []byte(monitorSlack), 0)
	}
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w; this needs CAP_SYS_NICE", err)
	}
	if err != nil {
		return fmt.Errorf("let the runtime's monitor thread sleep longer: %w", err)
	}
	return nil
}

// monitorThread returns the thread ID of sysmon. It is the first thread that the runtime starts, and the kernel lists
// threads in creation order. If that ever changes, the only effect is that another thread gets the slack.
func monitorThread() (string, error) {
	dir, err := os.Open("/proc/self/task")
	if err != nil {
		return "", err
	}
	defer dir.Close()
	threads, err := dir.Readdirnames(2) // not os.ReadDir, which sorts
	if err != nil {
		return "", err
	}
	if len(threads) < 2 {
		return "", fmt.Errorf("this process has %d thread", len(threads))
	}
	return threads[1], nil
}
