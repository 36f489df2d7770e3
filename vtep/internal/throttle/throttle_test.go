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
	pauses       int
}

func (c *core) Preemptions() int64    { return c.now / int64(c.preemptEvery) }
func (c *core) Sleep(d time.Duration) { c.now, c.pauses = c.now+int64(d+c.oversleep), c.pauses+1 }

// run gives the worker one second of endless bulk traffic, and returns its number of turns and their share of the time.
func (c *core) run(requestEvery time.Duration) (turns int, share float64) {
	const turn = 100 * time.Microsecond
	t := New(c, func() int64 { return c.now })
	for request := int64(requestEvery); c.now < int64(time.Second); {
		if c.now >= request {
			t.Interactive(c.now)
			request = c.now + int64(requestEvery)
		}
		if hold := t.Hold(c.now); hold > 0 {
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
		everyTurn    bool // is followed by a pause
	}{
		"an idle core":                 {core{preemptEvery: idle}, 100 * time.Microsecond, 1, 1, false},
		"no requests":                  {core{preemptEvery: busy}, time.Hour, 1, 1, false},
		"a heartbeat":                  {core{preemptEvery: busy}, 100 * time.Millisecond, 0.98, 0.999, false},
		"requests without a break":     {core{preemptEvery: busy}, 100 * time.Microsecond, 0.49, 0.55, true},
		"programs that keep the cores": {core{preemptEvery: busy, oversleep: 4 * time.Millisecond}, 100 * time.Microsecond, 0.48, 0.55, false},
	} {
		turns, share := c.run(c.requestEvery)
		if share < c.least || share > c.most || c.everyTurn != (c.pauses > turns*9/10) {
			t.Errorf("%s: bulk traffic had %.3f of the time, want %v to %v; %d pauses in %d turns", name, share, c.least, c.most, c.pauses, turns)
		}
	}
}

func TestRequestsAloneAreNotThrottled(t *testing.T) {
	c := &core{preemptEvery: time.Millisecond}
	th := New(c, func() int64 { return c.now })
	c.now = 2 * sampleEvery
	th.Bulk(c.now, 60_000)
	th.Interactive(c.now + window)
	if th.ActiveUntil() != 0 {
		t.Error("a request after the bulk traffic made the throttle active")
	}
	if th.Interactive(c.now); th.ActiveUntil() == 0 {
		t.Error("a request beside the bulk traffic did not")
	}
}
