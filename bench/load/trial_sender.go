package load

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// trialHeaderLen covers the token and the sequence number, which begin each datagram of a trial. A frame of 64 bytes has no room
// for the checksum of a stream.
const trialHeaderLen = udpCRCOff

// maxTrialSenders limits the threads of a trial. One receiver could not keep up with more.
const maxTrialSenders = 8

// trial offers datagrams at one rate, and asks the Server what has arrived. It leaves res.Trial nil if the Server predates trials.
func (c Client) trial(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	s := &trialSender{token: rand.Uint64(), size: int(l.Size), pacer: newPacer(l.Rate/8/float64(l.Size), l.Duration.AsDuration())}
	control, err := c.dial(ctx, l, s.token)
	if err != nil {
		return err
	}
	defer reset(control)
	// An older Server confirms a kind that it does not know, and closes the connection. A newer one says when it is ready.
	err = readValue(ctx, control, new(bool), responseTimeout)
	if errors.Is(err, errClosed) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { closeAll(s.flows) }()
	for range l.Flows {
		fd, err := openSocket(here{}, c.To.Addr(), unix.SOCK_DGRAM, 0, func(fd int) error {
			bigBuffers(fd)
			return unix.Connect(fd, sockaddr(c.To))
		})
		if err != nil {
			return err
		}
		s.flows = append(s.flows, fd)
	}
	if err := s.run(ctx, min(max(1, runtime.GOMAXPROCS(0)/2), maxTrialSenders, len(s.flows))); err != nil {
		return err
	}
	sent, sendTime := s.pacer.sent(s.ended)
	var got arrived
	if err := cmp.Or(writeValue(ctx, control, sent), readValue(ctx, control, &got, responseTimeout)); err != nil {
		return err
	}
	received := min(got.Received, sent)
	res.Trial = &overlaydv1.BenchTrial{
		Sent:           sent,
		Received:       received,
		Overflow:       min(got.Overflow, sent-received), // the socket also counts the datagrams of strangers
		SendSeconds:    sendTime.Seconds(),
		ArrivalSeconds: got.Elapsed.Seconds(),
	}
	return nil
}

// trialSender sends the datagrams of a trial. Its threads take turns at one pacer, and the bursts take turns at the flows.
type trialSender struct {
	token uint64
	size  int
	flows []int // sockets

	mu    sync.Mutex
	pacer pacer
	start time.Time     // of the first burst
	ended time.Duration // when the last thread was done, from the start
}

func (s *trialSender) run(ctx context.Context, threads int) error {
	// A change of GOMAXPROCS stops all threads, so it must not happen during the trial.
	for range threads {
		defer addProcessor()()
	}
	senders, ctx := errgroup.WithContext(ctx)
	for range threads {
		senders.Go(func() error { return s.send(ctx) })
	}
	return senders.Wait()
}

// nextBurst returns the number of a burst for the caller to send, and when it is due.
func (s *trialSender) nextBurst() (number uint64, due time.Time, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.start.IsZero() {
		s.start = time.Now()
	}
	s.ended = time.Since(s.start)
	number, after, ok := s.pacer.next(s.ended)
	return number, s.start.Add(after), ok
}

func (s *trialSender) send(ctx context.Context) error {
	defer stayOnHalf(0)()
	b, filling := newBatch(s.size), rand.NewChaCha8([32]byte{1})
	burst := b.bufs[:s.pacer.burst]
	for _, buf := range burst {
		_, _ = filling.Read(buf) // never fails
		binary.BigEndian.PutUint64(buf[udpTokenOff:], s.token)
	}
	for ctx.Err() == nil {
		number, due, ok := s.nextBurst()
		if !ok {
			return nil
		}
		for i, buf := range burst {
			binary.BigEndian.PutUint64(buf[udpSeqOff:], number*uint64(len(burst))+uint64(i))
		}
		for time.Now().Before(due) && ctx.Err() == nil {
			directSleep(min(wake, time.Until(due)))
		}
		// What the kernel does not take counts as lost. A sender that waited for a full queue would look like the limit itself.
		err := b.offer(s.flows[number%uint64(len(s.flows))], len(burst))
		if err != nil && !isLoss(err) {
			return fmt.Errorf("send %d bytes: %w", s.size, err)
		}
	}
	return ctx.Err()
}

// isLoss reports whether an error of a send comes from the path: a full queue, a firewall, or an ICMP error for an earlier datagram.
func isLoss(err error) bool {
	return slices.Contains([]error{unix.EAGAIN, unix.ENOBUFS, unix.EPERM, unix.ECONNREFUSED, unix.EHOSTUNREACH, unix.ENETUNREACH}, err)
}
