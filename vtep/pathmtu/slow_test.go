package pathmtu

import (
	"fmt"
	"testing"
	"time"
)

// line is a slow uplink whose queue is limited in bytes, so that a small packet may fit where a large one does not.
type line struct {
	rate  int // bytes/s
	depth time.Duration
	free  time.Time
}

func slowLine() *line { return &line{rate: 256_000 / 8, depth: 5 * time.Second} }

func (l *line) backlog(now time.Time) time.Duration {
	if l == nil {
		return 0
	}
	return max(0, l.free.Sub(now))
}

// enqueue returns how long a packet takes to leave, or false if it is dropped.
func (l *line) enqueue(now time.Time, size int) (wait time.Duration, fits bool) {
	if l == nil {
		return 0, true
	}
	wait = l.backlog(now) + time.Duration(size)*time.Second/time.Duration(l.rate)
	if wait > l.depth {
		return 0, false
	}
	l.free = now.Add(wait)
	return wait, true
}

// upload fills a line as TCP does: with slow start, and a smaller window after each round trip with a loss.
func (w *internet) upload(l *line) {
	window, threshold, flying := 10., 1e9, 0.
	var reduced time.Time
	var send func()
	send = func() {
		for ; flying < window; flying++ {
			sent := w.now
			wait, fits := l.enqueue(sent, 1500)
			w.at(max(wait, l.backlog(sent))+20*ms, func() {
				flying--
				switch {
				case !fits && sent.After(reduced):
					window *= 0.7
					threshold, reduced = window, w.now
				case fits && window < threshold:
					window++
				case fits:
					window += 4 / window
				}
				send()
			})
		}
	}
	send()
}

// burst fills most of a line's queue at once, every half minute.
func (w *internet) burst(l *line) {
	l.enqueue(w.now, 4*l.rate)
	w.at(30*time.Second, func() { w.burst(l) })
}

//test:norace
func TestDeepQueueChangesNoPath(t *testing.T) {
	loads := map[string]func(*internet, *line){"an upload": (*internet).upload, "bursts": (*internet).burst, "none": func(*internet, *line) {}}
	for name, load := range loads {
		for seed := range uint64(4) {
			t.Run(fmt.Sprint(name, " ", seed), func(t *testing.T) {
				w := newInternet(t, seed)
				hubs := []*node{w.relay(), w.relay(), w.relay()}
				home, other := w.add(keepsPorts), w.add([]siteKind{public, keepsPorts}[seed%2])
				home.site.uplink = slowLine()
				w.start(hubs...)
				w.run(3 * time.Minute)
				inUse := seed%4 < 2
				home.stream[other.name], other.stream[home.name] = inUse, inUse
				w.run(time.Duration(w.rng.IntN(30_000)) * ms)
				for _, n := range w.nodes {
					n.history = nil
				}
				home.site.bytes = 0
				load(w, home.site.uplink)
				w.run(10 * time.Minute)
				rate := home.site.bytes / 600
				t.Logf("probes took %d bytes/s", rate)
				if most := home.site.uplink.rate / 4; rate > most {
					t.Errorf("probes took %d bytes/s in both directions, want at most %d", rate, most)
				}
				for _, n := range w.nodes {
					if len(n.history) > 0 {
						t.Errorf("%v has changed a path %d times, first to %+v", n, len(n.history), n.history[0])
					}
				}
			})
		}
	}
}

// Without NAT, the first rounds may time out while the queue fills. Then the timeouts follow it.
func TestDeepQueueWithoutNAT(t *testing.T) {
	for seed := range uint64(4) {
		w := newInternet(t, seed)
		slow, other := w.add(public), w.add(public)
		slow.site.uplink = slowLine()
		w.start()
		slow.stream[other.name], other.stream[slow.name] = true, true
		w.run(time.Minute)
		w.upload(slow.site.uplink)
		w.run(10 * time.Second)
		slow.history, other.history = nil, nil
		w.run(10 * time.Minute)
		for _, n := range w.nodes {
			if s := n.prober.Status()[0]; len(n.history) > 0 || s.State != StateReachable || s.Path != 1500 {
				t.Errorf("seed %d: %v has changed its path %d times, and has %+v", seed, n, len(n.history), s.Choice)
			}
		}
	}
}

func TestCongestedPathStillShrinks(t *testing.T) {
	w, x, _, there, _ := two(t, 1, 1500, addrA, addrB, path{mtu: 1500, delay: time.Second})
	x.stream[addrB] = true
	w.run(time.Minute)
	there.mtu = 1400
	if _, ok := w.runUntil(90*time.Second, x.settledAt(addrB, 1400)); !ok {
		t.Errorf("%+v", x.told[addrB])
	}
}

func TestAStallIsSoonForgotten(t *testing.T) {
	var r rtt
	r.sample(time.Millisecond)
	for waited := 10 * time.Second; waited > 0; waited -= time.Second { // the peer answers its queued probes in order
		r.sample(waited)
	}
	r.sample(time.Millisecond)
	if got := r.timeout(); got > usualTimeout {
		t.Errorf("the timeout is still %v", got)
	}
}
