package fq

import "testing"

func TestTrigger(t *testing.T) {
	const bulkFlow, otherFlow = 1 << 16, 2 << 16
	blue, red, sockets := &Class{VNI: 1}, &Class{VNI: 2}, new(Class)
	// Each case runs for 200 ms, and calls its step every millisecond.
	type step func(t *Trigger, now int64)
	bulk := func(t *Trigger, now int64) { t.Bulk(now); t.Delivered(now, bulkFlow, 40, large) }
	packetAt := func(at int64, flow uint32, frames int) step {
		return func(t *Trigger, now int64) {
			if now == at*ms {
				t.Delivered(now, flow, frames, small)
			}
		}
	}
	backlog := func(c *Class, more bool) step {
		l := &Lane{Class: c}
		return func(t *Trigger, now int64) { t.Backlog(now, l, more) }
	}
	for name, c := range map[string]struct {
		steps []step
		want  bool
	}{
		"bulk alone":                   {[]step{bulk}, false},
		"a request alone":              {[]step{packetAt(150, otherFlow, 1)}, false},
		"a request beside bulk":        {[]step{bulk, packetAt(150, otherFlow, 1)}, true},
		"the tail of a large write":    {[]step{bulk, packetAt(150, bulkFlow, 1)}, false},
		"a transfer that starts too":   {[]step{bulk, packetAt(20, otherFlow, 1)}, false},
		"a transfer with small window": {[]step{bulk, packetAt(150, otherFlow, 2)}, false},
		"two lanes of a network":       {[]step{backlog(blue, true), backlog(blue, true)}, false},
		"both directions":              {[]step{backlog(blue, true), backlog(sockets, true)}, false},
		"two networks":                 {[]step{backlog(blue, true), backlog(red, true)}, true},
		"two networks, one keeps up":   {[]step{backlog(blue, true), backlog(red, false)}, false},
	} {
		var trigger Trigger
		for now := range int64(200) {
			for _, step := range c.steps {
				step(&trigger, now*ms)
			}
		}
		if on, later := trigger.On(200*ms), trigger.On(500*ms); on != c.want || later {
			t.Errorf("%s: on is %v and later %v, want %v and false", name, on, later, c.want)
		}
	}
}
