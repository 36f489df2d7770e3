package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// diskWatch tracks write latency to detect a slow or hung disk.
type diskWatch struct {
	limit, window time.Duration
	began         loop.Signal // a write started since the last check

	mu        sync.Mutex
	slowSince time.Time // start of the current run of slow writes; zero = the last write was fast
	last      time.Time // end of the last write
}

// wrote records a completed write.
func (d *diskWatch) wrote(begin, end time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last = end
	switch {
	case end.Sub(begin) < d.limit:
		d.slowSince = time.Time{}
	case d.slowSince.IsZero():
		d.slowSince = begin
	}
}

// judge reports whether the disk is slow and whether it hangs. started is the result of store.pendingSince.
func (d *diskWatch) judge(started, now time.Time) (slow, hangs bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	since := d.slowSince
	if !started.IsZero() && now.Sub(started) >= d.limit && (since.IsZero() || started.Before(since)) {
		since = started
	}
	hangs = !started.IsZero() && now.Sub(started) >= d.window
	if since.IsZero() {
		return false, hangs
	}
	if started.IsZero() && now.Sub(d.last) > d.window {
		return false, hangs // the slow writes are too old to count
	}
	return now.Sub(since) >= d.window, hangs
}

// calm reports whether the result of judge is stable until the next write.
func (d *diskWatch) calm(started, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return started.IsZero() && (d.slowSince.IsZero() || now.Sub(d.last) > d.window)
}

// pendingSince returns the time since which writes have been pending without one completing, or zero if none is
// pending.
func (s *store) pendingSince() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.writing == 0 {
		return time.Time{}
	}
	return s.started
}

// watchDisk transfers leadership while the disk is slow, and stops this node's heartbeats while a write hangs.
// Otherwise the heartbeats would prevent an election although Raft's main loop is stuck. It polls only during writes
// and until the disk has recovered.
func (s *session) watchDisk(ctx context.Context) {
	var again <-chan time.Time
	for {
		began := s.store.watch.began
		if again != nil {
			began = nil // a check is already scheduled
		}
		select {
		case <-began:
			again = time.After(max(s.r.cfg.Disk.Window/20, time.Millisecond))
			continue
		case <-again:
		case <-ctx.Done():
			return
		}
		started, now := s.store.pendingSince(), time.Now()
		slow, hangs := s.store.watch.judge(started, now)
		again = nil
		if !s.store.watch.calm(started, now) {
			again = time.After(max(s.r.cfg.Disk.Window/20, time.Millisecond))
		}
		s.muteWhile(hangs)
		if slow && !hangs && s.isLeader() && s.hasOtherVoters() {
			s.handOverForSlowDisk(ctx)
		}
	}
}

// muteWhile stops or resumes this node's heartbeats, and logs a change.
func (s *session) muteWhile(hangs bool) {
	log := s.r.cfg.Log
	wasMuted := s.trans.muted.Swap(hangs)
	switch {
	case hangs && !wasMuted:
		log.Error("disk write stalled; this manager pauses so that the others can continue",
			"file", s.store.path, "after", s.r.cfg.Disk.Window)
	case !hangs && wasMuted:
		log.Info("the disk works again", "file", s.store.path)
	}
}

func (s *session) handOverForSlowDisk(ctx context.Context) {
	log := s.r.cfg.Log
	log.Warn("disk writes are too slow for a leader; handing leadership over",
		"file", s.store.path, "limit", s.r.cfg.Disk.Limit, "for", s.r.cfg.Disk.Window)
	bounded, cancel := context.WithTimeout(ctx, 2*s.r.cfg.Timing.Election)
	defer cancel()
	if err := s.transfer(bounded); err != nil {
		log.Warn("cannot hand leadership over", "error", err)
	}
}
