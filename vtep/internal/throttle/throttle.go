package throttle

import "time"

// Times are nanoseconds of the packet path's clock.
const (
	// window is how long a packet counts as recent. The program that it wakes has run by then.
	window = int64(4 * time.Millisecond)
	// pause lets a woken program read a request and reply, also if the programs of a transfer run first.
	pause = 150 * time.Microsecond
	// pauseEvery is the bulk traffic between pauses or holds, in bytes: two GSO packets.
	pauseEvery = 80 << 10
	// doze is the step in which a worker sleeps through a hold if it cannot wait for its descriptors.
	doze = 50 * time.Microsecond
	// longHold is how long bulk traffic waits for a reply at most. The program may have to wait for the time slice of another.
	longHold = int64(2 * time.Millisecond)
	// shortHold applies if the last request got no reply within longHold, as with a slow server or a one-way stream.
	shortHold = int64(150 * time.Microsecond)
	// Pauses and holds spend a budget that grows at half the rate of the clock. Long holds matter most and may use it up. Pauses
	// and short holds stop at these balances.
	maxBudget        = int64(16 * time.Millisecond)
	pauseReserve     = maxBudget / 4
	shortHoldReserve = maxBudget / 2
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

	request              request
	sampled, preemptions int64
	unpaused             int // bulk bytes since the last pause or hold
	budget, accrued      int64
}

// request is the interactive packet whose reply a Throttle waits for. It follows one at a time.
type request struct {
	connection uint32
	deadline   int64
	answered   bool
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

// Interactive records that the worker has delivered a packet of an interactive flow. connection is the same for both
// directions.
func (t *Throttle) Interactive(now int64, connection uint32) {
	if t == nil || now >= t.bulk || now >= t.contended {
		return
	}
	t.active = now + window
	expectsReply := t.request.answered
	if !t.Awaiting(now) {
		t.request = request{connection: connection, deadline: now + longHold}
	}
	switch balance := t.balance(now); {
	case expectsReply && balance > 0:
		t.holdUntil(now, now+longHold)
	case balance > shortHoldReserve:
		t.holdUntil(now, max(t.holding, now+shortHold))
	}
}

// Awaiting reports whether the Throttle waits for a reply. Otherwise the worker need not call Sending.
func (t *Throttle) Awaiting(now int64) bool {
	return t != nil && !t.request.answered && now < t.request.deadline
}

// Sending records that a local program has sent data on a connection. The awaited reply ends the hold.
func (t *Throttle) Sending(now int64, connection uint32) {
	if t.Awaiting(now) && connection == t.request.connection {
		t.request.answered = true
		t.holdUntil(now, now)
	}
}

// holdUntil moves the end of the hold. The budget pays for a later end in advance, and gets back what an earlier one saves.
func (t *Throttle) holdUntil(now, end int64) {
	t.spend(now, end-max(now, t.holding))
	t.holding = end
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

// Doze sleeps for a part of the hold.
func (t *Throttle) Doze(hold time.Duration) { t.thread.Sleep(min(hold, doze)) }

// Waited records the end of a wait for Hold, which replaces a pause. A program that kept the core for longer has used the budget.
func (t *Throttle) Waited(now int64) {
	t.unpaused = 0
	t.spend(now, max(0, now-t.holding))
}

// Pause sleeps if a pause is due. The worker calls it after each round.
func (t *Throttle) Pause(now int64) {
	if t == nil || t.unpaused < pauseEvery {
		return
	}
	t.unpaused = 0
	if now < t.active && t.balance(now) > pauseReserve {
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
