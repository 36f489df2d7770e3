package pathmtu

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// A test checks what ordinary probes cannot: whether the underlay treats VXLAN differently from other packets to its
// port, whether full-size packets also pass on the return path, and whether the path MTU still holds. The peer echoes
// each packet. Small plain packets go first, because older releases do not answer. The other kinds follow in a second
// stage.

const (
	// testCopies is the number of packets of each kind, so that random loss rarely takes all of them.
	testCopies = 3
	// testFor limits a test. An answer takes a round trip, and longer if the path has become narrower.
	testFor = 2500 * time.Millisecond
	// testWait is the timeout for an answer.
	testWait = 500 * time.Millisecond
	// testPoll is how often to check whether a test is over.
	testPoll = 10 * time.Millisecond
	// testAgain is when peers with losses are tested again, to notice when the problem is gone.
	testAgain = 15 * time.Second
	// testSweeps is how many sweeps the healthy paths share. All hosts of a cluster test at once.
	testSweeps = 40
	// maxTested is how many peers are tested at most.
	maxTested = 128
	// A sample has at most this many peers with a problem, busy peers, and others. Every host of a cluster picks its own at random,
	// so most are tested from some other host too.
	maxTestedTroubled, maxTestedBusy, maxTestedIdle = 8, 4, 2
)

// TestResult is the outcome for one kind of test packet.
type TestResult struct {
	Shape      probe.Shape
	Full       bool // the packets had the size of the path MTU; otherwise they were small
	Size       int  // bytes of the outer IP packet
	Sent, Back int
}

// testStage is the progress of one peer's test.
type testStage int

const (
	stageFirstSent testStage = iota + 1 // the first packets are sent, and the rest wait for an answer
	stageAllSent
	stageDone
)

// tested is the test of one peer.
type tested struct {
	candidate *candidate
	results   []TestResult
	stage     testStage
	until     time.Time // deadline of this stage
	overtaken bool      // a control packet, sent after all kinds, has come back
}

// conclusive returns the results without those whose answers may just be late, as on a busy host.
func (t *tested) conclusive() []TestResult {
	return append(t.results[:1], slices.DeleteFunc(t.results[1:], func(r TestResult) bool {
		return r.Back == 0 && (!t.overtaken || t.stage < stageDone && r.Sent == testCopies)
	})...)
}

// control replaces the result index for control packets, which are small and plain.
const control = -1

// tester runs the tests, one at a time.
type tester struct {
	random  func() uint64
	peers   *directory
	budget  *budget
	sweeper *sweeper
	out     *outbox

	running *test     // or nil
	retest  time.Time // time of the next automatic test; zero = never
}

// test is a running test of several peers.
type test struct {
	end     time.Time
	peers   []*tested
	flights map[uint64]*testFlight
	waiting []chan struct{} // closed when it is over
	scope   scope
	next    []testRequest // those that this test does not cover
}

// scope selects the peers of a test. The zero value selects all.
type scope struct {
	losing bool // those that had losses in the last test
	sample bool
	peer   netip.Addr
}

// testRequest is a call that waits for a test.
type testRequest struct {
	scope scope
	done  chan struct{} // nil for an automatic test
}

type testFlight struct {
	of     *tested
	result int // index in its results, or control
	size   int
}

// Test exchanges test packets with the peers and confirms their path MTUs. It returns when Status has the results,
// after a few round trips or at most 3 s, or when ctx ends.
func (p *Prober) Test(ctx context.Context) { p.test(ctx, scope{}) }

// TestSample is like Test. If there are more than FewPeers, it covers only some: first those with a problem, and the busy ones.
func (p *Prober) TestSample(ctx context.Context) { p.test(ctx, scope{sample: true}) }

// TestPeer is like Test. If there are more than FewPeers, it covers only one.
func (p *Prober) TestPeer(ctx context.Context, peer netip.Addr) { p.test(ctx, scope{peer: peer}) }

func (p *Prober) test(ctx context.Context, s scope) {
	done := make(chan struct{})
	p.request(func(a *requests) { a.tests = append(a.tests, testRequest{s, done}) })
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// start starts a test. If one is running, the request joins that or waits for its end.
func (x *tester) start(now time.Time, r testRequest) {
	if x.budget.few() {
		r.scope = scope{losing: r.scope.losing}
	}
	if x.running != nil && x.running.scope != r.scope {
		x.running.next = append(x.running.next, r)
		return
	}
	if x.running != nil {
		x.running.waiting = append(x.running.waiting, r.done)
		return
	}
	x.running = &test{end: now.Add(testFor), flights: map[uint64]*testFlight{}, scope: r.scope}
	if r.done != nil {
		x.running.waiting = append(x.running.waiting, r.done)
	}
	x.retest = time.Time{}
	peers := x.pick(now, r.scope)
	for _, p := range peers {
		c := p.chosen
		c.icmpAt = time.Time{}
		c.search.Revalidate()
		c.prompt(now, 0)
		c.notBefore = earlier(c.notBefore, now)
		if r.done != nil && x.sweeper.sweeps(c) {
			c.meter.start(x.sweeper, now, min(shortRun, max(2, testSweeps/len(peers))))
		}
		p.wake()
		t := &tested{candidate: c, stage: stageFirstSent, until: now.Add(testWait)}
		x.running.peers = append(x.running.peers, t)
		x.sendTests(t, probe.ShapePlain, false)
	}
}

// pick returns the peers that a test covers, and discards the old results of those that it has to leave out.
func (x *tester) pick(now time.Time, s scope) (picked []*peer) {
	troubled, busy, idle := maxTestedTroubled, maxTestedBusy, maxTestedIdle
	first := 0
	if s.sample && len(x.peers.order) > 0 {
		first = int(x.random() % uint64(len(x.peers.order)))
	}
	for _, p := range slices.Concat(x.peers.order[first:], x.peers.order[:first]) {
		if s.losing && !p.losing() || s.peer.IsValid() && s.peer != p.address {
			continue
		}
		c := p.chosen
		if c == nil || c.search == nil || c.routeErr != nil || len(picked) == maxTested {
			p.tests = nil
			continue
		}
		places := &idle
		if p.losing() || !c.usable() || c.meter.suspect {
			places = &troubled
		} else if p.busy(now) {
			places = &busy
		}
		if *places == 0 && s.sample {
			p.tests = nil
			continue
		}
		*places--
		picked = append(picked, p)
	}
	return picked
}

// sendTests sends the copies of one kind.
func (x *tester) sendTests(t *tested, shape probe.Shape, full bool) {
	c := t.candidate
	size := headersLen(c.remote) + probe.LenOf(shape)
	if full {
		size = max(size, int(c.path()))
	}
	t.results = append(t.results, TestResult{Shape: shape, Full: full, Size: size})
	x.sendCopies(t, len(t.results)-1, testCopies)
}

// resend retries each unanswered kind once with more copies, if the loss may have been random.
func (x *tester) resend(t *tested) (sent bool) {
	answers, _ := t.candidate.meter.valid()
	for i, r := range t.results {
		if r.Back == 0 && r.Sent == testCopies && len(answers) > 0 {
			x.sendCopies(t, i, 4*testCopies)
			sent = true
		}
	}
	return sent
}

func (x *tester) sendCopies(t *tested, result, copies int) {
	r := &t.results[max(0, result)]
	c, size, shape := t.candidate, r.Size, r.Shape
	if result != control {
		r.Sent += copies
	}
	for range copies {
		nonce := x.random()
		x.running.flights[nonce] = &testFlight{of: t, result: result, size: size}
		x.out.emit(outgoing{
			hop: c.hop(), length: size - headersLen(c.remote),
			message: probe.Message{Type: probe.Test, Size: size, Nonce: nonce, Shape: shape},
		})
	}
}

// answer records the answer to a test packet. If it matches none, answer returns why.
func (x *tester) answer(in *received) (why Ignore, ignored bool) {
	var f *testFlight
	if x.running != nil {
		f = x.running.flights[in.Nonce]
	}
	switch {
	case f == nil:
		return IgnoreStale, true
	case !f.of.candidate.isSource(in.from):
		return IgnoreWrongSource, true
	case f.result == control:
		f.of.overtaken = true
	case f.size != in.size || f.size != in.Size || f.of.results[f.result].Shape != in.Shape:
		return IgnoreWrongSize, true
	default:
		delete(x.running.flights, in.Nonce)
		f.of.results[f.result].Back++
	}
	return 0, false
}

// poll advances a test, and returns when to call it again; zero if there is none.
func (x *tester) poll(now time.Time) time.Time {
	if x.running == nil && !x.retest.IsZero() && !now.Before(x.retest) {
		x.start(now, testRequest{scope: scope{losing: true}})
	}
	if x.running == nil {
		return x.retest
	}
	over := true
	for _, t := range x.running.peers {
		x.advance(now, t)
		over = over && t.stage == stageDone && t.candidate.meter.need == 0
	}
	if !over && now.Before(x.running.end) {
		return now.Add(testPoll)
	}
	return x.finish(now)
}

// advance repeats the unanswered packets of one peer's test, or moves it to its next stage.
func (x *tester) advance(now time.Time, t *tested) {
	back, allBack := 0, true
	for _, r := range t.results {
		back += r.Back
		allBack = allBack && r.Back == r.Sent
	}
	calm := t.candidate.search.calm()
	expired := !now.Before(t.until)
	if t.stage < stageDone && expired {
		resent := x.resend(t)
		if resent {
			t.until = now.Add(testWait)
			return
		}
	}
	switch {
	case t.stage == stageFirstSent && back > 0 && calm:
		t.stage, t.until = stageAllSent, now.Add(testWait+t.candidate.search.RTT())
		x.sendTests(t, probe.ShapeVXLAN, false)
		x.sendTests(t, probe.ShapePlain, true)
		x.sendTests(t, probe.ShapeVXLAN, true)
		x.sendCopies(t, control, testCopies)
	case t.stage == stageFirstSent && back == 0 && expired && calm: // the peer answers no tests
		t.stage = stageDone
	case t.stage == stageAllSent && (allBack || expired):
		t.stage = stageDone
	}
}

// finish records the results, wakes the callers that wait for them, and starts a queued test. It returns when to poll next.
func (x *tester) finish(now time.Time) time.Time {
	for _, t := range x.running.peers {
		t.candidate.peer.tests = t.conclusive()
		if m := &t.candidate.meter; m.need > 0 { // the run goes on, and refines this
			m.conclude(x.sweeper.ports)
		}
	}
	if slices.ContainsFunc(x.peers.order, (*peer).losing) {
		x.retest = now.Add(testAgain)
	}
	for _, w := range x.running.waiting {
		close(w)
	}
	next := x.running.next
	x.running = nil
	for _, r := range next {
		x.start(now, r)
	}
	if len(next) > 0 {
		return now.Add(testPoll)
	}
	return x.retest
}

// losing reports whether the peer answered some kinds of packet in the last test, but not all.
func (p *peer) losing() bool {
	return len(p.tests) > 1 && slices.ContainsFunc(p.tests, func(r TestResult) bool { return r.Back == 0 })
}

// calm reports whether no search or revalidation is in progress.
func (s *Search) calm() bool {
	switch s.phase {
	case phaseNew:
		return s.silent > 0
	case phaseLost:
		return true
	case phaseSearch:
		return false
	}
	if s.round.open || s.silent != 0 || s.fullLosses != 0 {
		return false
	}
	mustConfirm := s.lo != 0 && s.lastFull.IsZero()
	mustTryLarger := s.hi <= s.ceil && s.lastRaise.IsZero()
	return !mustConfirm && !mustTryLarger
}

// lacksICMP reports whether the path MTU is below the route MTU without any ICMP error reporting it.
func (c *candidate) lacksICMP(now time.Time) bool {
	s := c.search
	if s == nil || s.phase != phaseSettled || s.hi > s.ceil || !c.plain() { // errors for the other paths do not reach the prober
		return false
	}
	return now.Sub(c.icmpAt) > 2*s.raiseInterval()+testFor
}
