package ownvtep

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// sampleInterval is the pause between two samples of the watchdog.
const sampleInterval = 50 * time.Millisecond

// waitLimit says how long to wait for a program. One that sleeps has nothing left to do, and gets little time. One that
// runs may be compiling, or may be waiting for a core on a loaded machine.
type waitLimit struct{ asleep, total time.Duration }

// limits are what a program may use. docs/reference/lessons.md lists them.
type limits struct {
	start, frame waitLimit
	processes    int
	memory       int    // resident bytes of all processes
	output       int    // bytes
	packets      uint64 // sent to the underlay or written to the TAP
}

func defaultLimits() limits {
	return limits{
		start:     waitLimit{5 * time.Second, 2 * time.Minute},
		frame:     waitLimit{3 * time.Second, 20 * time.Second},
		processes: 128,
		memory:    1 << 30,
		output:    32 << 20,
		packets:   20_000,
	}
}

// watch starts the watchdog, which stops the program when it exceeds a limit. packets may be nil.
func (p *process) watch(l limits, packets func() uint64) {
	p.running.Go(func() {
		for loop.Sleep(p.ctx, sampleInterval) {
			switch u := sample(p.namespace, l.processes); {
			case u.processes > l.processes:
				p.abort(ended(fmt.Sprintf("it start more than %d processes, and stopped it", l.processes)))
			case u.memory > l.memory:
				p.abort(ended(fmt.Sprintf("it use more than %d MiB of memory, and stopped it", l.memory>>20)))
			case packets != nil && packets() > l.packets:
				p.abort(ended(fmt.Sprintf("it send more than %d packets, and stopped it", l.packets)))
			case !u.awake:
				p.idle.Add(1)
			}
		}
	})
}

// usage is what the processes of a PID namespace use.
type usage struct {
	processes, memory int
	awake             bool // a thread runs, or waits for a core or a disk
}

// sample reads /proc. It stops counting above most, so that a fork bomb does not slow it down.
func sample(namespace string, most int) (u usage) {
	entries, _ := os.ReadDir("/proc") // the sample is empty without it
	for _, e := range entries {
		dir := "/proc/" + e.Name()
		if c := e.Name()[0]; c < '0' || c > '9' {
			continue
		}
		if link, err := os.Readlink(dir + "/ns/pid"); err != nil || link != namespace {
			continue
		}
		u.processes++
		if u.processes > most {
			break
		}
		var size, resident int
		statm, _ := os.ReadFile(dir + "/statm") // a process that has just ended uses nothing
		_, _ = fmt.Sscan(string(statm), &size, &resident)
		u.memory += resident * os.Getpagesize()
		u.awake = u.awake || awake(dir)
	}
	return u
}

func awake(dir string) bool {
	threads, _ := filepath.Glob(dir + "/task/*/stat") // the pattern is valid
	for _, path := range threads {
		stat, _ := os.ReadFile(path)
		state := stat[bytes.LastIndexByte(stat, ')')+1:] // follows the name, which may contain anything
		if bytes.HasPrefix(state, []byte(" R")) || bytes.HasPrefix(state, []byte(" D")) {
			return true
		}
	}
	return false
}
