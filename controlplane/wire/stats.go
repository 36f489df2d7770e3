package wire

import (
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Stats holds a Listener's gauges and counters.
type Stats struct {
	// Gauges.
	Handshakes  int // in progress
	Connections int // all connections, including handshakes
	Anonymous   int // established without a client's certificate

	// Counters since the start. Each accepted connection also appears in one of the other counters, unless it closes
	// before its handshake.
	Accepted    uint64
	Established uint64 // handed to their protocol
	Failed      uint64 // the handshake did not succeed
	TimedOut    uint64 // the handshake took too long
	Refused     uint64 // rejected by Config.Check, including in Recheck
	Evicted     uint64 // closed at a global limit, including established anonymous connections
	OverSource  uint64 // rejected by the per-source limit
	Overflow    uint64 // the protocol's queue was full or closed
}

type counters struct {
	accepted, established, failed, timedOut, refused, evicted, overSource, overflow atomic.Uint64
}

// Stats returns the current gauges and counters.
func (l *Listener) Stats() Stats {
	l.mu.Lock()
	s := Stats{Handshakes: l.handshakes.Len(), Connections: len(l.conns), Anonymous: l.anonymous.Len()}
	l.mu.Unlock()
	c := &l.counters
	s.Accepted, s.Established, s.Failed, s.TimedOut = c.accepted.Load(), c.established.Load(), c.failed.Load(), c.timedOut.Load()
	s.Refused, s.Evicted, s.OverSource, s.Overflow = c.refused.Load(), c.evicted.Load(), c.overSource.Load(), c.overflow.Load()
	return s
}

// warnInterval is the minimum time between warnings. Any client can cause one and must not be able to fill the disk.
const warnInterval = time.Second

// warnLimiter rate-limits warnings.
type warnLimiter struct {
	mu   sync.Mutex
	next time.Time
	kept int // warnings suppressed since the last logged one
}

// warn logs a client-triggered warning at most once per second, with the number of suppressed ones.
func (l *Listener) warn(remote net.Addr, what string, err error) {
	l.warnLimiter.mu.Lock()
	defer l.warnLimiter.mu.Unlock()
	now := time.Now()
	if now.Before(l.warnLimiter.next) {
		l.warnLimiter.kept++
		return
	}
	args := []any{slog.Any("reason", err)}
	if remote != nil {
		args = append(args, slog.Any("remote", remote))
	}
	if l.warnLimiter.kept > 0 {
		args = append(args, slog.Int("like_this_before", l.warnLimiter.kept))
	}
	l.warnLimiter.next, l.warnLimiter.kept = now.Add(warnInterval), 0
	l.log.Warn(what, args...)
}
