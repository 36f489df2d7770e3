package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
)

const (
	// gcPercent is the default for GOGC. A growing FDB produces three times its size in garbage, so Go's default of 100
	// doubles the memory for a million endpoints. Frequent collection is cheap here: tables and packet buffers contain no
	// pointers, and forwarding does not allocate.
	gcPercent = 25
	// startGCPercent applies until the daemon is ready. Nearly all that a start allocates stays, so collecting early would be wasted.
	startGCPercent = 400
	// leastGarbage is how many bytes a small heap may grow between two collections. Each has a fixed cost, and with gcPercent
	// alone they take a fifth of the CPU time of a daemon that follows a busy cluster.
	leastGarbage = 8 << 20
	// mostGCPercent limits that for a heap that is nearly empty.
	mostGCPercent = 200
)

// collector adjusts GOGC to the size of the heap.
type collector struct {
	mu      sync.Mutex
	ready   bool
	percent int // the value that was last set
}

// tuneCollector starts to adjust GOGC after each collection, unless the variable is set. It returns the function that ends the start.
func tuneCollector() (ready func()) {
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	c := new(collector)
	c.follow()
	return c.endStart
}

// follow adjusts GOGC now, and again after each collection.
func (c *collector) follow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.adjust()
	runtime.AddCleanup(new(*byte), (*collector).follow, c)
}

// endStart does not wait for the next collection, because the heap could grow to several times its size until then.
func (c *collector) endStart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ready = true
	c.adjust()
}

// adjust sets GOGC unless it has the right value. c.mu is held.
func (c *collector) adjust() {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	if wanted := gcPercentFor(live[0].Value.Uint64(), c.ready); wanted != c.percent {
		c.percent = wanted
		debug.SetGCPercent(wanted)
	}
}

// gcPercentFor returns GOGC for a heap of so many live bytes. It is a multiple of gcPercent, because each change stops the world.
func gcPercentFor(live uint64, ready bool) int {
	least := gcPercent
	if !ready {
		least = startGCPercent
	}
	forGarbage := int(min(100*leastGarbage/max(1, live), mostGCPercent))
	return max(least, forGarbage/gcPercent*gcPercent)
}
