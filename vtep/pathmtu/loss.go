package pathmtu

import (
	"math/bits"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// A sweep is one small test packet from each source port. ECMP routers hash on that port, so a dead path shows as ports
// that never get an answer. All other missing answers are loss. A run is a series of sweeps. It ends as soon as they
// agree, so a healthy path costs little.
//
// The nonce of a test selects the peer's source port for the answer. A dead return path then does not count against the
// ports of this host.

const (
	sweepSize = 32 // packets; with fewer ports they repeat
	shortRun  = 8  // sweeps that have to agree
	longRun   = 64 // sweeps that measure a loss
	deadRun   = 24 // the last sweeps, in which a dead port has no answer
	mute      = 3  // sweeps in a row without any answer end a run

	// lossReported is below 2 %, so that a long run finds a loss of 2 % in 97 of 100 cases.
	lossReported = 0.014
	// lossySweeps is how many sweeps have to miss answers. The start and the end of an outage spoil one each.
	lossySweeps = 3

	sweepGap   = 10 * time.Millisecond // for each peer, up to FewPeers: their sum stays below acksPerSecond
	sweepEvery = 8 * time.Second       // between runs while the peer is busy
	sweepRest  = 30 * time.Second      // after a long or unanswered run

	// The nonce holds 32 random bits, sweepMark, the answer's port index and the test's port index.
	sweepMark = 0x5357
)

// Loss is the result of the last measurement of a path.
type Loss struct {
	Sent, Lost       int // test packets from ports that work, there and back
	Ports, DeadPorts int // source ports, and those that get no answer
}

// Ratio returns the lost share of the test packets.
func (l Loss) Ratio() float64 { return float64(l.Lost) / float64(max(1, l.Sent)) }

// Lossy reports whether the loss is high enough to report.
func (l Loss) Lossy() bool { return l.Ratio() >= lossReported }

type sweep struct {
	id       uint32
	answered uint32 // a bit for each port
	scouting bool   // the answers come from all ports, to find one that works
}

// sweeper is what the meters of all paths share.
type sweeper struct {
	ports  int // source ports; 0 = loss is not measured
	random func() uint64
	host   *localHost
	budget *budget
	out    *outbox
}

// meter measures the loss towards one address.
type meter struct {
	result Loss
	dead   uint32 // a bit for each port
	back   uint8  // the peer's port for answers

	need    int // minimum sweeps in this run; 0 = no run
	sweeps  []sweep
	last    time.Time // time of the last sweep or answer
	next    time.Time // the earliest time for the next sweep, or for the next run
	suspect bool      // a run is due even without traffic
}

// start begins a run. Its delay keeps the nodes of a cluster from sweeping one of them at the same time.
func (m *meter) start(w *sweeper, now time.Time, need int) {
	if m.result.Lost > 0 {
		need = shortRun
	}
	m.need, m.sweeps, m.next = need, nil, now.Add(time.Duration(w.random()%uint64(w.sweepGap())))
}

func (w *sweeper) sweepGap() time.Duration {
	return sweepGap * time.Duration(min(max(2, w.budget.peers), FewPeers))
}

// port returns the source port for probes and acknowledgements.
func (m *meter) port() int { return bits.TrailingZeros32(^m.dead) }

// poll does what is due, and returns when to call it again.
func (m *meter) poll(w *sweeper, now time.Time, c *candidate) time.Time {
	never := now.Add(time.Hour)
	if !w.sweeps(c) {
		m.need = 0
		return never
	}
	if m.need == 0 {
		if m.next.IsZero() {
			m.next = now.Add(time.Second) // after the search for the MTU
		}
		if c.peer.quiet || !c.peer.busy(now) && !m.suspects(c) {
			return never
		}
		if due := m.runDue(c); now.Before(due) {
			return due
		}
		if again, admitted := w.budget.admitSweeps(now, c.peer); !admitted {
			return again
		}
		m.start(w, now, 1)
	}
	valid, silent := m.valid()
	agree := len(slices.Compact(slices.Clone(valid))) == 1
	confirmsKnown := agree && len(valid) >= m.need && valid[0] == ^m.dead
	conclusive := confirmsKnown || agree && len(valid) >= shortRun
	done := conclusive || silent >= mute || len(m.sweeps) >= longRun
	// The next sweep waits until answers have stopped coming, so sweeps do not fill the queue of a slow link.
	due := latest(m.next, m.last.Add(sweepGap))
	if silent > 0 || done && !agree {
		due = m.last.Add(min(c.search.rtt.timeout(), testWait))
	}
	if now.Before(due) {
		return due
	}
	if !done {
		m.send(w, c, silent > 0)
		m.last, m.next = now, now.Add(w.sweepGap())
		return m.next
	}
	m.conclude(w.ports)
	rest := sweepRest
	if agree {
		rest = sweepEvery
	}
	m.need, m.suspect, m.next = 0, m.dead != 0 || m.result.Lossy(), now.Add(max(rest, shortRun*w.sweepGap()))
	return m.next
}

// suspects reports whether probes were lost, as they are if their source port hashes onto a dead path. One late answer says nothing.
func (m *meter) suspects(c *candidate) bool {
	return m.suspect || c.search.silent > 0 && c.search.State() != StateReachable
}

// runDue returns the earliest time for the next run. The budget of the host delays only the runs on a path that looks healthy.
func (m *meter) runDue(c *candidate) time.Time {
	pace := c.search.pace
	if pace.Stretch <= 1 || m.suspects(c) {
		return m.next
	}
	return c.search.nextInPhase(latest(m.next, c.notBefore), pace.stretched(sweepEvery))
}

// sweeps reports whether an address is measured. Outside a cluster, one that has never sent a probe is another kind of VTEP. A TLS
// connection has no source ports, and hides loss.
func (w *sweeper) sweeps(c *candidate) bool {
	return w.ports > 0 && !c.passesTLS() && c.state() != StateNoRoute && !(w.host.keys.Public() && c.heard.IsZero())
}

// valid returns the answer masks of the usable sweeps, and the number of trailing unanswered sweeps. Those indicate an
// outage, not loss.
func (m *meter) valid() (answers []uint32, silent int) {
	for _, s := range m.sweeps {
		silent++
		if s.answered != 0 {
			silent = 0
			if !s.scouting {
				answers = append(answers, s.answered)
			}
		}
	}
	return answers, silent
}

// send sends a sweep. It begins at a random port, because a full queue drops the end of a burst.
func (m *meter) send(w *sweeper, c *candidate, scouting bool) {
	s, first := sweep{id: uint32(w.random()), scouting: scouting}, int(w.random()%sweepSize)
	m.sweeps = append(m.sweeps, s)
	for i := range sweepSize {
		slot, back := (first+i)%sweepSize, int(m.back)
		if scouting {
			back = i
		}
		w.out.emit(outgoing{hop: c.hop(), length: probe.Len, source: new(slot), message: probe.Message{
			Type: probe.Test, Size: headersLen(c.remote) + probe.Len, Nonce: uint64(s.id)<<32 | sweepMark<<16 | uint64(back<<8|slot),
		}})
	}
}

// answerPort returns the source port index that a sweep requested for its answer, or nil.
func answerPort(m *probe.Message) *int {
	if m.Type != probe.Answer || uint16(m.Nonce>>16) != sweepMark {
		return nil
	}
	return new(int(uint8(m.Nonce >> 8)))
}

// answer records the answer to a test, and reports whether it belongs to a sweep.
func (m *meter) answer(now time.Time, nonce uint64) bool {
	i := slices.IndexFunc(m.sweeps, func(s sweep) bool { return s.id == uint32(nonce>>32) })
	if i >= 0 {
		m.sweeps[i].answered |= 1 << uint8(nonce)
		m.back, m.last = uint8(nonce>>8), now
	}
	return i >= 0
}

// conclude sets the result. Dead ports stay dead while the peer is silent: its kernel may still forward.
func (m *meter) conclude(ports int) {
	valid, _ := m.valid()
	if len(valid) > 0 && len(m.sweeps) < longRun && valid[len(valid)-1] != valid[0] {
		valid = valid[:len(valid)-1] // its answers may still be in flight
	}
	var alive uint32
	for _, answered := range valid[max(0, len(valid)-deadRun):] {
		alive |= answered
	}
	if len(valid) >= deadRun || len(valid) >= shortRun && len(slices.Compact(slices.Clone(valid))) == 1 {
		m.dead = ^alive
	}
	m.dead &^= alive
	m.result = Loss{Ports: ports, DeadPorts: bits.OnesCount32(m.dead) * ports / sweepSize}
	lossy := 0
	for _, answered := range valid {
		m.result.Sent += bits.OnesCount32(alive)
		m.result.Lost += bits.OnesCount32(alive &^ answered)
		lossy += min(1, bits.OnesCount32(alive&^answered))
	}
	if lossy < lossySweeps {
		m.result.Lost = 0
	}
}
