package tables

import (
	"context"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	beatEvery = 500 * time.Millisecond
	beatLasts = 3 * beatEvery
)

// state is the only value of its map.
type state struct {
	expires   atomic.Uint64 // of the heartbeat, in nanoseconds of the monotonic clock
	watchers  atomic.Int64
	flowEpoch atomic.Uint32 // see ForgetFlows
}

const (
	stateExpires   = uint32(unsafe.Offsetof(state{}.expires))
	stateWatchers  = uint32(unsafe.Offsetof(state{}.watchers))
	stateFlowEpoch = uint32(unsafe.Offsetof(state{}.flowEpoch))
)

func monotonic() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // every kernel has it
	return time.Duration(now.Nano())
}

func (t *Tables) beat() { t.state.all[0].expires.Store(uint64(monotonic() + beatLasts)) }

// Beat writes the heartbeat and calls each after every beat, until ctx ends. Then the programs are headless at once. each must
// not block.
func (t *Tables) Beat(ctx context.Context, each func()) {
	defer t.state.all[0].expires.Store(0)
	loop.Run(ctx, nil, func() time.Duration {
		t.beat()
		t.settleGates()
		each()
		return loop.UntilWhole(time.Now(), beatEvery)
	})
}

// Watch makes all packets for containers pass the ports of the bridge until end is called, so that captures see them there.
func (t *Tables) Watch() (end func()) {
	t.changeState(func(s *state) { s.watchers.Add(1) })
	return func() { t.changeState(func(s *state) { s.watchers.Add(-1) }) }
}

// changeState calls f unless t is nil or closed.
func (t *Tables) changeState(f func(*state)) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed {
		f(&t.state.all[0])
	}
}
