package ownvtep

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/bench/capture"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	smallFrame = 60 // bytes: Ethernet's minimum
	// experimental is the EtherType that IEEE 802 reserves for local experiments. No host answers it.
	experimental = 0x88b5
)

// errGaveUp means that a wait timed out.
var errGaveUp = errors.New("gave up waiting")

// test is a labelled frame or datagram, with what the program has to do with it.
type test struct {
	number   int
	what     string // such as "a broadcast from tap0"
	frame    []byte
	from     *peer   // nil = the TAP
	to       []*peer // each of them has to get it once
	optional *peer   // may get it, too
	drop     bool    // it must not reach the TAP
}

// trial is one run of the program under test.
type trial struct {
	*site
	limits    limits
	program   *process
	output    output
	recorder  *recorder
	injectors map[*peer]injector // nil stands for the TAP
	tests     []*test

	stage  string // under way
	latest string // what the program was given last
}

// run starts the program, plays the stages and cleans up.
func (t *trial) run(ctx context.Context, lab *testbed.Lab, program Program, stages []stage) (err error) {
	t.site, err = openSite(lab)
	if err != nil {
		return err
	}
	defer t.close()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	t.output = output{limit: t.limits.output, flooded: func() {
		abort(ended(fmt.Sprintf("it print more than %d MiB, and stopped it", t.limits.output>>20)))
	}}
	sentBefore := t.packets()
	t.program, err = start(ctx, t.site, program, &t.output, &t.output)
	if err != nil {
		return err
	}
	defer t.program.stop()
	t.program.watch(t.limits, func() uint64 { return t.packets() - sentBefore })

	// Closing a packet socket takes tens of milliseconds, so all close at once.
	var closers []func()
	defer func() {
		var closing sync.WaitGroup
		for _, f := range closers {
			closing.Go(f)
		}
		closing.Wait()
	}()
	t.recorder, t.injectors = newRecorder(rand.Text()[:labelLetters]), make(map[*peer]injector)
	for _, c := range []struct {
		device    string
		direction capture.Direction
		handler   func(*capture.Packet)
	}{{uplink, capture.Both, t.recorder.underlay}, {tapName, capture.Received, t.recorder.tap}} {
		running, err := capture.Open(t.host, c.device, c.direction, c.handler)
		if err != nil {
			return damaged(err)
		}
		closers = append(closers, func() { _ = running.Stop() }) // the verdict stands
	}
	for _, p := range append(t.peers(), nil) {
		host, device := t.host, tapName
		if p != nil {
			host, device = p.Host, t.device
		}
		t.injectors[p], err = openInjector(host, device)
		if err != nil {
			return err
		}
		closers = append(closers, t.injectors[p].close)
	}

	err = t.play(stages)
	if reason := ended(""); errors.As(context.Cause(t.program.ctx), &reason) {
		f := &failure{expected: "your program to keep running", saw: string(reason)}
		if t.latest != "" {
			f.detail = "The last thing that it was given: " + t.latest + "."
		}
		return f
	}
	if f := (*failure)(nil); errors.As(err, &f) && f.frame != nil {
		t.program.stop() // it would receive the kernel's datagram, and might print something about it
		f.detail = t.compare(ctx, f.payload, f.frame)
	}
	return err
}

// play sends the frames of all stages before any ping or TCP, because a frame tells more about a mistake.
func (t *trial) play(stages []stage) error {
	if err := t.awaitSocket(); err != nil {
		return err
	}
	for _, s := range stages {
		t.stage = s.name
		if err := s.frames(t); err != nil {
			return err
		}
	}
	for _, s := range stages {
		t.stage = s.name
		if s.traffic != nil {
			if err := s.traffic(t); err != nil {
				return err
			}
		}
	}
	return nil
}

// await polls a condition until it holds or fails, the program exits, or the wait times out.
func (t *trial) await(p waitLimit, done func() (bool, error)) error {
	began, idle := time.Now(), t.program.idle.Load()
	for {
		// Check the timeout before the condition, because this process may be descheduled between the two.
		over := time.Since(began) > p.total || time.Duration(t.program.idle.Load()-idle)*sampleInterval > p.asleep
		switch ok, err := done(); {
		case ok || err != nil:
			return err
		case over:
			return errGaveUp
		case !loop.Wait(t.program.ctx, t.recorder.changed, 10*time.Millisecond):
			return t.program.ctx.Err()
		}
	}
}

// awaitSocket waits until the program listens.
func (t *trial) awaitSocket() error {
	var sockets []socket
	own := t.host.Spec().Address(testbed.IPv4)
	err := t.await(t.limits.start, func() (_ bool, err error) {
		sockets, err = t.sockets()
		return slices.ContainsFunc(sockets, func(k socket) bool {
			return k.local.Port() == header.VXLANPort && (k.local.Addr().IsUnspecified() || k.local.Addr() == own)
		}), err
	})
	if errors.Is(err, errGaveUp) {
		return &failure{expected: fmt.Sprintf("a UDP socket bound to port 4789 of %v or 0.0.0.0", own), saw: describeSockets(sockets)}
	}
	return err
}

// station returns a MAC that no other run uses. Stations differ from number 1 in their first byte (number 0) or in their
// last, so that a program has to compare all six.
func (t *trial) station(number byte) addr.MAC {
	l := t.recorder.letters
	if number == 0 {
		return addr.MAC{6, 0, l[0], l[1], l[2], 1}
	}
	return addr.MAC{2, 0, l[0], l[1], l[2], number}
}

// add numbers a test and gives it a frame that is filled with its label.
func (t *trial) add(x test, dst, src addr.MAC, size int) *test {
	x.number = len(t.tests)
	label := t.recorder.label(x.number)
	x.frame = slices.Concat(dst[:], src[:], []byte{experimental >> 8, experimental & 0xff}, bytes.Repeat(label, size/len(label)))[:size]
	t.tests = append(t.tests, &x)
	return &x
}

// encapsulate returns the VXLAN payload for a frame.
func (t *trial) encapsulate(frame []byte) []byte {
	b := make([]byte, header.VXLANLen, header.VXLANLen+len(frame))
	header.VXLAN(b).Encode(t.vni)
	return append(b, frame...)
}

// send sends a frame, and waits until the program has delivered it. It also fails if an earlier test has gone wrong meanwhile.
func (t *trial) send(x test, dst, src addr.MAC, size int) error {
	sent := t.add(x, dst, src, size)
	t.recorder.takeStray()
	if err := t.injectors[x.from].send(sent.frame); err != nil {
		return err
	}
	if x.what != marker {
		t.latest = x.what
	}
	err := t.await(t.limits.frame, func() (bool, error) {
		done := t.delivered(sent) // first, so that the audit sees all that this has seen
		for _, earlier := range t.tests {
			if err := t.audit(earlier); err != nil {
				return false, err
			}
		}
		return done, nil
	})
	if errors.Is(err, errGaveUp) {
		return t.missing(sent)
	}
	return err
}

// delivered reports whether a frame has reached all its destinations.
func (t *trial) delivered(x *test) bool {
	f := t.recorder.fate(x.number)
	if x.from != nil {
		return len(f.written) > 0
	}
	return len(reached(x.to, f)) == len(x.to)
}

// reached returns those of the peers to which a datagram was sent.
func reached(peers []*peer, f fate) []*peer {
	return slices.DeleteFunc(slices.Clone(peers), func(p *peer) bool {
		return !slices.ContainsFunc(f.sent, func(d datagram) bool { return d.to.Addr() == p.underlay })
	})
}

// marker describes the frames of flush.
const marker = "an ordinary broadcast"

// flush sends a frame through the program in each direction. When both have passed, the program has dealt with all earlier
// ones: what it has not sent by then, it has dropped.
func (t *trial) flush() error {
	if err := t.send(test{what: marker, from: t.kernel}, addr.Broadcast, t.station(markerStation), smallFrame); err != nil {
		return err
	}
	return t.send(test{what: marker, to: []*peer{t.kernel}, optional: t.overlayd}, addr.Broadcast, t.station(localStation), smallFrame)
}

// reference has the kernel's device on the peer send a frame, and returns the UDP payload that it sends. It is nil if none came.
func (t *trial) reference(ctx context.Context, frame []byte) []byte {
	r := newRecorder(t.recorder.letters)
	running, err := capture.Open(t.kernel, uplink, capture.Both, r.underlay)
	if err != nil {
		return nil
	}
	defer running.Stop()
	ctx, cancel := context.WithTimeout(ctx, t.limits.frame.total)
	defer cancel()
	number, _ := r.number(frame)
	if t.injectors[t.kernel].send(frame) != nil || !loop.Until(ctx, time.Millisecond, func() bool { return len(r.fate(number).sent) > 0 }) {
		return nil
	}
	return r.fate(number).sent[0].payload
}
