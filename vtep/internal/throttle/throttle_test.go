package throttle

import (
	"testing"
	"time"
)

// core simulates a worker's thread.
type core struct {
	now          int64
	preemptEvery time.Duration
	oversleep    time.Duration
	replyAfter   time.Duration // 0 = the program does not reply
	pauses       int
}

func (c *core) Preemptions() int64    { return c.now / int64(c.preemptEvery) }
func (c *core) Sleep(d time.Duration) { c.now, c.pauses = c.now+int64(d+c.oversleep), c.pauses+1 }

// run gives the worker one second of endless bulk traffic, and returns its number of turns and their share of the time.
func (c *core) run(requestEvery time.Duration) (turns int, share float64) {
	const turn = 100 * time.Microsecond
	t := New(c, func() int64 { return c.now })
	for request, reply := int64(requestEvery), int64(0); c.now < int64(time.Second); {
		if reply != 0 && c.now >= reply {
			t.Sending(c.now, 1)
			reply = 0
		}
		if c.now >= request && reply == 0 {
			t.Interactive(c.now, 1)
			request = c.now + int64(requestEvery)
			if c.replyAfter > 0 {
				reply = c.now + int64(c.replyAfter)
			}
		}
		if hold := t.Hold(c.now); hold > 0 {
			if reply != 0 {
				hold = min(hold, time.Duration(reply-c.now))
			}
			c.now += int64(hold + c.oversleep)
			t.Waited(c.now)
			continue
		}
		c.now, turns = c.now+int64(turn), turns+1
		t.Bulk(c.now, 60_000)
		t.Pause(c.now)
	}
	return turns, float64(turns) * float64(turn) / float64(c.now)
}

func TestShareOfBulkTraffic(t *testing.T) {
	const busy, idle = time.Millisecond, 100 * time.Millisecond
	for name, c := range map[string]struct {
		core
		requestEvery time.Duration
		least, most  float64
		paused       bool // after a quarter of the turns or more
	}{
		"an idle core":                   {core{preemptEvery: idle}, 100 * time.Microsecond, 1, 1, false},
		"no requests":                    {core{preemptEvery: busy}, time.Hour, 1, 1, false},
		"a heartbeat":                    {core{preemptEvery: busy}, 100 * time.Millisecond, 0.98, 0.999, false},
		"a program that replies at once": {core{preemptEvery: busy, replyAfter: 20 * time.Microsecond}, time.Millisecond, 0.55, 0.6, true},
		"a program that replies late":    {core{preemptEvery: busy, replyAfter: 1500 * time.Microsecond}, time.Millisecond, 0.48, 0.55, false},
		"requests without a break":       {core{preemptEvery: busy}, 100 * time.Microsecond, 0.49, 0.55, true},
		"programs that keep the cores":   {core{preemptEvery: busy, oversleep: 4 * time.Millisecond}, 100 * time.Microsecond, 0.48, 0.55, false},
	} {
		turns, share := c.run(c.requestEvery)
		if share < c.least || share > c.most || c.paused != (c.pauses > turns/4) {
			t.Errorf("%s: bulk traffic had %.3f of the time, want %v to %v; %d pauses in %d turns", name, share, c.least, c.most, c.pauses, turns)
		}
	}
}

func TestRequestsAloneAreNotThrottled(t *testing.T) {
	c := &core{preemptEvery: time.Millisecond}
	th := New(c, func() int64 { return c.now })
	c.now = 2 * sampleEvery
	th.Bulk(c.now, 60_000)
	th.Interactive(c.now+window, 1)
	if th.ActiveUntil() != 0 {
		t.Error("a request after the bulk traffic made the throttle active")
	}
	if th.Interactive(c.now, 1); th.ActiveUntil() == 0 {
		t.Error("a request beside the bulk traffic did not")
	}
}

func TestHoldLastsUntilTheReply(t *testing.T) {
	c := &core{preemptEvery: time.Millisecond, now: 2 * sampleEvery}
	th := New(c, func() int64 { return c.now })
	request := func(connection uint32) func() { return func() { th.Interactive(c.now, connection) } }
	reply := func(connection uint32) func() { return func() { th.Sending(c.now, connection) } }
	const step = int64(10 * time.Microsecond)
	for _, s := range []struct {
		name  string
		after int64
		event func()
		hold  int64
	}{
		{"the first request", 0, request(1), shortHold},
		{"its reply", step, reply(1), 0},
		{"a request after a reply", step, request(1), longHold},
		{"a request on another connection", step, request(2), longHold - step},
		{"the reply on that connection", step, reply(2), longHold - 2*step},
		{"the awaited reply", step, reply(1), 0},
		{"a request to a slow program", step, request(1), longHold},
		{"its late reply", longHold, reply(1), 0},
		{"a request after a late reply", step, request(1), shortHold},
	} {
		c.now += s.after
		th.Bulk(c.now, 60_000)
		s.event()
		if got := th.Hold(c.now); got != time.Duration(s.hold) {
			t.Errorf("after %s, the hold is %v, want %v", s.name, got, time.Duration(s.hold))
		}
	}
}
