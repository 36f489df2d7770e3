package tunnel

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/loop"
)

// link is this node's session to one hub, with what its pings have shown.
type link struct {
	*session
	hub     netip.Addr // placeholder
	since   time.Time
	signals chan packet // nil if the hub runs release 0.6.0
	used    loop.Signal // a stream waits for an answer
	doubted loop.Signal // the link is no longer prompt

	mu        sync.Mutex
	roundTrip peak
	pinged    time.Time // when the unanswered ping was sent; zero = none
	recovered time.Time // when the link opened, or last answered an overdue ping
}

// linkStreams are the streams that last as long as a link. A hub of release 0.6.0 refuses all but packets.
type linkStreams struct {
	packets, signals, datagrams *stream
}

// greet opens the lasting streams of a session. From then on the hub routes to it, and ends the session that it replaces.
func (t *Tunnel) greet(ctx context.Context, s *session, hub netip.Addr) (*link, linkStreams, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	var streams linkStreams
	var opening errgroup.Group
	began := time.Now()
	for service, into := range map[Service]**stream{packets: &streams.packets, signals: &streams.signals, datagrams: &streams.datagrams} {
		opening.Go(func() (err error) {
			*into, err = s.open(ctx, header{service: service, node: t.self, started: t.started})
			if service != packets && errors.Is(err, errUnreached) {
				return nil
			}
			return err
		})
	}
	if err := opening.Wait(); err != nil {
		return nil, streams, err
	}
	now := time.Now()
	l := &link{session: s, hub: hub, since: now, used: loop.NewSignal(), doubted: loop.NewSignal(), recovered: now}
	l.roundTrip = peak{}.with(now, now.Sub(began))
	if streams.signals != nil {
		l.signals = make(chan packet, maxQueued)
	}
	if streams.datagrams != nil {
		s.datagrams.Store(newDatagramQueue())
	}
	return l, streams, nil
}

// runLink serves a link until its session or ctx ends.
func (t *Tunnel) runLink(ctx context.Context, l *link, streams linkStreams) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	defer context.AfterFunc(ctx, l.close)()
	running.Go(func() { l.exchangePackets(streams.packets, t.takePacket) })
	running.Go(func() { t.keepAlive(ctx, l) })
	if streams.signals != nil {
		running.Go(func() { l.writePackets(streams.signals, l.signals) })
		running.Go(func() { _, _ = io.Copy(io.Discard, streams.signals) }) // a later release may send some
	}
	if streams.datagrams != nil {
		running.Go(func() { l.exchangeDatagrams(streams.datagrams, l.datagrams.Load(), t.receiverOf(l.hub)) })
	}
	err := l.accept(func(in *stream, h header) { t.takeStream(ctx, in, h.service) })
	t.cfg.Log.Debug("the connection to a hub has ended", "hub", idOf(l.hub), "error", err)
}

// keepAlive pings the hub and tells it when to expect the next ping, until ctx ends or a ping fails.
func (t *Tunnel) keepAlive(ctx context.Context, l *link) {
	defer l.close()
	var promised promise
	for ctx.Err() == nil {
		p := t.paceOf(l)
		if next := p.promise(); next != promised && l.signal(packet{t.self, next.bytes()}) {
			promised = next
		}
		t.awaitPing(ctx, l, p)
		if l.ping(p) != nil {
			return
		}
	}
}

func (t *Tunnel) paceOf(l *link) pace {
	idle := l.signals != nil && t.isIdle()
	l.mu.Lock()
	defer l.mu.Unlock()
	return pace{behindNAT: t.behindNAT.Load(), idle: idle, roundTrip: l.roundTrip.value}
}

// awaitPing waits for the gap of a pace. Traffic ends an idle gap, because the router may have forgotten the connection.
func (t *Tunnel) awaitPing(ctx context.Context, l *link, p pace) {
	if !p.idle {
		loop.Sleep(ctx, p.gap())
		return
	}
	for end := time.Now().Add(p.gap()); time.Now().Before(end) && t.isIdle(); {
		if !loop.Sleep(ctx, loop.UntilWhole(time.Now(), inUseGap)) {
			return
		}
		select {
		case <-l.used:
			return
		default:
		}
	}
}

// ping measures a round trip. It notifies doubted while the answer is overdue.
func (l *link) ping(p pace) error {
	sent := time.Now()
	l.mu.Lock()
	l.pinged = sent
	l.mu.Unlock()
	answered := make(chan error, 1)
	go func() { // ends with the session
		_, err := l.mux.Ping()
		answered <- err
	}()
	wasOverdue := false
	for wait := p.usualWait(); ; {
		select {
		case err := <-answered:
			l.endPing(sent, wasOverdue)
			return err
		case <-time.After(wait):
			left := p.usualWait() - l.silence()
			if left <= 0 {
				wasOverdue = true
				l.doubted.Notify()
			}
			wait = max(left, inUseGap)
		}
	}
}

func (l *link) endPing(sent time.Time, wasOverdue bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pinged, l.roundTrip = time.Time{}, l.roundTrip.with(now, now.Sub(sent))
	if wasOverdue {
		l.recovered = now
	}
}

// waiting returns how long a ping has been unanswered while nothing else has arrived, and a pace with the round trip.
func (l *link) waiting() (time.Duration, pace) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := pace{roundTrip: l.roundTrip.value}
	if l.pinged.IsZero() {
		return 0, p
	}
	return min(time.Since(l.pinged), l.silence()), p
}

// prompt reports whether a link, which may be nil, is open and answers as fast as its line explains.
func (l *link) prompt() bool {
	if l == nil || l.mux.IsClosed() {
		return false
	}
	waited, p := l.waiting()
	return waited < p.usualWait()
}

// works reports whether a link is open, and its answer may still be on the way.
func (l *link) works() bool {
	waited, p := l.waiting()
	return !l.mux.IsClosed() && waited < p.patience()
}

// heardSince reports whether a link, which may be nil, is open and has received data after a time.
func (l *link) heardSince(t time.Time) bool {
	return l != nil && !l.mux.IsClosed() && l.silence() < time.Since(t)
}

// delay returns the longest recent round trip. A ping that is still under way counts, unless the link seems to be dead.
func (l *link) delay() time.Duration {
	seemsDead := !l.works()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pinged.IsZero() || seemsDead {
		return l.roundTrip.value
	}
	return max(l.roundTrip.value, min(time.Since(l.pinged), maxRoundTrip))
}

// signal queues a signal. It returns false if the hub takes none, or the session has stalled.
func (l *link) signal(p packet) bool {
	select {
	case l.signals <- p:
		return true
	default:
		return false
	}
}
