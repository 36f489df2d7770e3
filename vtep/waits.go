package vtep

import (
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
)

// retryEvery is how often a worker retries waiting frames even if no news of their stations has come. It then drops
// those that have waited too long, and asks the managers again for the others.
const retryEvery = time.Duration(forward.HoldTime / 8)

// waits is the state that a worker shares with whoever changes the tables, about frames in its backlog.
type waits struct {
	some   atomic.Bool // frames wait
	due    atomic.Bool // and should be retried
	timer  *time.Timer // makes them due; this field and those below belong to the worker
	wanted bool        // the managers have been asked for news
	asked  int64       // and when that was
}

// OnUnknown sets a function that is called when frames wait for unknown stations, and repeatedly while they do. They
// wait for two seconds. f must not block. Call OnUnknown before you add a network.
func (v *VTEP) OnUnknown(f func()) { v.unknown.Store(&f) }

// tablesChanged makes the workers retry waiting frames after a change of the tables.
func (v *VTEP) tablesChanged() {
	workers := v.workers.Load()
	if workers == nil {
		return
	}
	for _, w := range *workers {
		if w.waits.some.Load() {
			w.remind()
		}
	}
}

// remind makes the frames that wait due.
func (w *worker) remind() {
	w.waits.due.Store(true)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.ended {
		w.set.Wake()
	}
}

// retry retries the waiting frames if they are due.
func (w *worker) retry() {
	if !w.waits.due.Swap(false) || !w.waits.some.Load() { // whoever made them due may have come just after the last had gone
		return
	}
	w.retryAll(false)
	w.waits.timer.Reset(retryEvery)
}

// retryAll retries all waiting frames. If last is set, those that still have to wait are dropped.
func (w *worker) retryAll(last bool) {
	for _, s := range w.sources {
		switch s := s.(type) {
		case *tapReader:
			s.retry(last)
		case *socketReader:
			s.retry(last)
		}
	}
}

// await makes sure that frames which wait after a round are retried.
func (w *worker) await() {
	s := &w.waits
	if !s.some.Load() {
		if w.backlog.Len() == 0 {
			return
		}
		s.some.Store(true)
		w.retryAll(false) // no change of the tables before this moment has been reported
		if s.timer == nil {
			s.timer = time.AfterFunc(retryEvery, w.remind)
		} else {
			s.timer.Reset(retryEvery)
		}
	}
	if w.backlog.Len() == 0 {
		s.some.Store(false)
		s.timer.Stop()
		s.wanted, w.backlog.Wanted = false, false
		return
	}
	now := w.v.now()
	if w.backlog.Wanted || s.wanted && now-s.asked >= int64(retryEvery) {
		s.wanted, s.asked, w.backlog.Wanted = true, now, false
		if f := w.v.unknown.Load(); f != nil {
			(*f)()
		}
	}
}

// end marks the worker as ended, so that nobody wakes it any more.
func (w *worker) end() {
	if w.waits.timer != nil {
		w.waits.timer.Stop()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
}
