package throttle

import "time"

// Times are nanoseconds of the packet path's clock.
const (
	// window is how long a packet counts as recent. The program that it wakes has run by then.
	window = int64(4 * time.Millisecond)
	// pause lets a woken program read a request and reply.
	pause = 25 * time.Microsecond
	// pauseEvery is the bulk traffic between pauses, in bytes: one GSO packet.
	pauseEvery = 40 << 10
	// hold is how long bulk traffic waits after an interactive packet. It covers the reply and the next request.
	hold = int64(150 * time.Microsecond)
	// Pauses and holds spend a budget that grows at half the rate of the clock. Holds leave a reserve for the pauses, which
	// matter more.
	maxBudget = int64(4 * time.Millisecond)
	reserve   = maxBudget / 2
	// A worker that is preempted minPreemptions times within sampleEvery counts as contended for contentionLasts. Throttling
	// makes preemptions rarer, so the state has to outlast a sample.
	sampleEvery     = int64(10 * time.Millisecond)
	minPreemptions  = 2
	contentionLasts = int64(250 * time.Millisecond)
)

// Thread is the worker's thread.
type Thread interface {
	// Preemptions returns how often the thread has lost its core to another.
	Preemptions() int64
	// Sleep blocks the thread.
	Sleep(time.Duration)
}

// Throttle is the state of one worker. A nil *Throttle never throttles.
type Throttle struct {
	thread Thread
	now    func() int64

	// Each state lasts until this time.
	bulk, contended, active, holding int64

	sampled, preemptions int64
	unpaused             int // bulk bytes since the last pause
	budget, accrued      int64
}

// New returns a Throttle for a thread, with the packet path's clock.
func New(thread Thread, now func() int64) *Throttle { return &Throttle{thread: thread, now: now} }

// Bulk records that the worker has forwarded large packets of this total length.
func (t *Throttle) Bulk(now int64, bytes int) {
	if t == nil {
		return
	}
	t.bulk, t.unpaused = now+window, t.unpaused+bytes
	if past := now - t.sampled; past >= sampleEvery {
		n := t.thread.Preemptions()
		if (n-t.preemptions)*sampleEvery >= minPreemptions*past && past < contentionLasts {
			t.contended = now + contentionLasts
		}
		t.sampled, t.preemptions = now, n
	}
}

// Interactive records that the worker has delivered a packet of an interactive flow.
func (t *Throttle) Interactive(now int64) {
	if t == nil || now >= t.bulk || now >= t.contended {
		return
	}
	t.active = now + window
	if t.balance(now) >= reserve {
		t.budget -= now + hold - max(now, t.holding)
		t.holding = now + hold
	}
}

// ActiveUntil returns the time until which the worker is throttled. It should neither poll nor wait for other programs then.
func (t *Throttle) ActiveUntil() int64 {
	if t == nil {
		return 0
	}
	return t.active
}

// Hold returns how much longer bulk traffic has to wait.
func (t *Throttle) Hold(now int64) time.Duration {
	if t == nil {
		return 0
	}
	return time.Duration(max(0, t.holding-now))
}

// Waited records the end of a wait for Hold. A program that kept the core for longer has used the budget.
func (t *Throttle) Waited(now int64) { t.spend(now, max(0, now-t.holding)) }

// Pause sleeps if a pause is due. The worker calls it after each round.
func (t *Throttle) Pause(now int64) {
	if t == nil || t.unpaused < pauseEvery {
		return
	}
	t.unpaused = 0
	if now < t.active && t.balance(now) > 0 {
		t.thread.Sleep(pause)
		end := t.now()
		t.spend(end, end-now)
	}
}

// spend limits the debt, so that a stopped process does not stay unthrottled for as long again.
func (t *Throttle) spend(now, cost int64) { t.budget = max(t.balance(now)-cost, -contentionLasts) }

func (t *Throttle) balance(now int64) int64 {
	t.budget, t.accrued = min(maxBudget, t.budget+(now-t.accrued)/2), now
	return t.budget
}
