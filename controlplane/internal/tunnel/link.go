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
	changed loop.Signal // late has changed

	mu        sync.Mutex
	roundTrip peak
	pinged    time.Time // when the unanswered ping was sent; zero = none
	late      bool      // that ping has been followed by too long a silence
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
	l := &link{session: s, hub: hub, since: now, used: loop.NewSignal(), changed: loop.NewSignal()}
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
		if l.ping(p.patience()) != nil {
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

// ping measures a round trip. It marks the link as late while nothing at all has arrived for longer than patience.
func (l *link) ping(patience time.Duration) error {
	sent := time.Now()
	l.mu.Lock()
	l.pinged = sent
	l.mu.Unlock()
	answered := make(chan error, 1)
	go func() { // ends with the session
		_, err := l.mux.Ping()
		answered <- err
	}()
	for wait := patience; ; {
		select {
		case err := <-answered:
			l.mu.Lock()
			l.pinged, l.roundTrip = time.Time{}, l.roundTrip.with(time.Now(), time.Since(sent))
			l.mu.Unlock()
			l.setLate(err != nil)
			return err
		case <-time.After(wait):
			left := patience - l.silence()
			l.setLate(left <= 0)
			wait = max(left, inUseGap)
		}
	}
}

func (l *link) setLate(late bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.late != late {
		l.late = late
		l.changed.Notify()
	}
}

// works reports whether a link, which may be nil, is open and answers in time.
func (l *link) works() bool {
	if l == nil || l.mux.IsClosed() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.late
}

// delay returns the longest recent round trip. A ping that is still under way counts, unless the link seems to be dead.
func (l *link) delay() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pinged.IsZero() || l.late {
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
