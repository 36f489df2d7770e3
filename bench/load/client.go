package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	maxLoadTime = 30 * time.Second
	// maxConnects limits one measurement, because each connection holds a conntrack entry for ten seconds.
	maxConnects = 5000
)

// Client sends traffic to a Server.
type Client struct {
	From  Namespace
	To    netip.AddrPort
	Token uint64
}

// Check returns an error if a load is outside the limits.
func Check(l *overlaydv1.BenchLoad) error {
	isTrial := l.GetKind() == overlaydv1.BenchLoad_KIND_PACKET_RATE
	hasFlows := isTrial || l.GetKind() == overlaydv1.BenchLoad_KIND_TCP || l.GetKind() == overlaydv1.BenchLoad_KIND_LOADED_ROUND_TRIP
	switch d, warmup := l.GetDuration().AsDuration(), l.GetWarmup().AsDuration(); {
	case l.GetKind() < overlaydv1.BenchLoad_KIND_TCP || l.Kind > overlaydv1.BenchLoad_KIND_PACKET_RATE:
		return errors.New("the kind of load is missing or unknown")
	case d <= 0 || warmup < 0 || d > maxLoadTime-warmup:
		return fmt.Errorf("a duration of %v after a warm-up of %v is out of range: give at most %v for both together",
			d, warmup, maxLoadTime)
	case hasFlows && (l.Flows < 1 || l.Flows > maxTCPFlows):
		return fmt.Errorf("%d flows are out of range: give 1 to %d", l.Flows, maxTCPFlows)
	case l.Kind == overlaydv1.BenchLoad_KIND_UDP && (l.Size < MinUDP || l.Size > maxUDP):
		return fmt.Errorf("a payload of %d bytes is out of range: give %d to %d", l.Size, MinUDP, maxUDP)
	case isTrial && (l.Size < trialHeaderLen || l.Size > maxUDP):
		return fmt.Errorf("a payload of %d bytes is out of range: give %d to %d", l.Size, trialHeaderLen, maxUDP)
	case l.Rate != 0 && !(l.Rate >= 1e4 && l.Rate <= 1e13):
		return fmt.Errorf("a rate of %g b/s is out of range: give 10 kb/s to 10 Tb/s, or 0 for no limit", l.Rate)
	}
	return nil
}

// Run sends one load. The result has no CPU times.
func (c Client) Run(ctx context.Context, l *overlaydv1.BenchLoad) (*overlaydv1.MeasureResponse, error) {
	if err := Check(l); err != nil {
		return nil, err
	}
	run := map[overlaydv1.BenchLoad_Kind]func(context.Context, *overlaydv1.BenchLoad, *overlaydv1.MeasureResponse) error{
		overlaydv1.BenchLoad_KIND_TCP: c.bulk, overlaydv1.BenchLoad_KIND_UDP: c.datagrams,
		overlaydv1.BenchLoad_KIND_ROUND_TRIP: c.roundTrips, overlaydv1.BenchLoad_KIND_CONNECT: c.connections,
		overlaydv1.BenchLoad_KIND_LOADED_ROUND_TRIP: c.loadedRoundTrips, overlaydv1.BenchLoad_KIND_PACKET_RATE: c.trial,
	}[l.Kind]
	res := new(overlaydv1.MeasureResponse)
	return res, inNamespace(c.From, func() error { return run(ctx, l, res) })
}

// dial opens a connection from the namespace of the calling thread, and waits until the Server has confirmed it.
func (c Client) dial(ctx context.Context, l *overlaydv1.BenchLoad, stream uint64) (int, error) {
	fd, err := openSocket(here{}, c.To.Addr(), unix.SOCK_STREAM, 0, func(fd int) error {
		if l.Kind == overlaydv1.BenchLoad_KIND_TCP {
			return setBulkOptions(fd, l)
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	})
	if err != nil {
		return -1, err
	}
	err = connect(ctx, fd, c.To, responseTimeout)
	if err == nil {
		err = cmp.Or(writeValue(ctx, fd, hello{c.Token, l.Kind, l.Size, stream}), readValue(ctx, fd, new(bool), responseTimeout))
	}
	if err != nil {
		reset(fd)
		return -1, err
	}
	return fd, nil
}

func setBulkOptions(fd int, l *overlaydv1.BenchLoad) error {
	const maxMSS = 32767 // of TCP_MAXSEG
	if name := l.CongestionControl; name != "" {
		if err := unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, name); err != nil {
			return fmt.Errorf("use the congestion control %q: %w; load its module with modprobe", name, err)
		}
	}
	if l.Rate > 0 {
		if err := unix.SetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, uint64(l.Rate/8)/uint64(l.Flows)); err != nil {
			return err
		}
	}
	// A killed sender must not leave its buffer for the kernel to deliver.
	return cmp.Or(unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, int(min(l.Size, maxMSS))))
}

func (c Client) bulk(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	return c.bulkDuring(ctx, l, 0, res, func(ctx context.Context) error { return pause(ctx, l.Duration.AsDuration()) })
}

// loadedRoundTrips opens its connections as those of the two kinds that it combines, so a Server of any release answers them.
func (c Client) loadedRoundTrips(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	flows := proto.CloneOf(l)
	flows.Kind = overlaydv1.BenchLoad_KIND_TCP
	return c.bulkDuring(ctx, flows, loadedStream, res, func(ctx context.Context) error {
		trips := &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_ROUND_TRIP, Duration: l.Duration}
		return c.timeRoundTrips(ctx, trips, loadedStream, res)
	})
}

// bulkDuring calls window after the warm-up, and counts the bytes that the Server acknowledges until it returns.
func (c Client) bulkDuring(
	ctx context.Context, l *overlaydv1.BenchLoad, stream uint64, res *overlaydv1.MeasureResponse, window func(context.Context) error,
) error {
	var fds []int
	defer func() { closeAll(fds) }()
	for range l.Flows {
		fd, err := c.dial(ctx, l, stream)
		if err != nil {
			return err
		}
		fds = append(fds, fd)
	}
	var senders sync.WaitGroup
	defer senders.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	buf := make([]byte, chunk)
	_, _ = rand.NewChaCha8([32]byte{}).Read(buf) // never fails
	for _, fd := range fds {
		senders.Go(func() {
			write := unix.Write
			if stream == loadedStream {
				write = directWrite
				defer addProcessor()()
			}
			for ctx.Err() == nil {
				if _, err := write(fd, buf); err != nil && !again(err) {
					stop(fmt.Errorf("send: %w", err))
				}
			}
		})
	}
	snapshot := func() (_ time.Time, sum unix.TCPInfo) {
		for _, fd := range fds {
			if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				sum.Bytes_acked += info.Bytes_acked + uint64(info.Sacked)*uint64(info.Snd_mss)
				sum.Data_segs_out += info.Data_segs_out
				sum.Total_retrans += info.Total_retrans
			}
		}
		return time.Now(), sum
	}
	_ = pause(ctx, l.Warmup.AsDuration()) // the cause is returned below
	start, first := snapshot()
	if err := window(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	awaitArrival(ctx, start, func() bool {
		_, now := snapshot()
		return now.Bytes_acked > first.Bytes_acked
	})
	end, last := snapshot()
	res.Rate = perSecond(8*max(0, float64(last.Bytes_acked)-float64(first.Bytes_acked)), end.Sub(start))
	res.Sent, res.Lost = uint64(last.Data_segs_out-first.Data_segs_out), uint64(last.Total_retrans-first.Total_retrans)
	return context.Cause(ctx)
}

func (c Client) datagrams(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	config := UDPConfig{Size: int(l.Size), Flows: 1, Rate: l.Rate / 8 / float64(l.Size), Duration: l.Duration.AsDuration(), Plain: true}
	s := newStream(config, rand.Uint64())
	control, err := c.dial(ctx, l, s.token)
	if err != nil {
		return err
	}
	defer reset(control)
	fd, err := openSocket(here{}, c.To.Addr(), unix.SOCK_DGRAM, 0, func(fd int) error { return unix.Connect(fd, sockaddr(c.To)) })
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	defer stayOnHalf(0)()
	if err := s.send(ctx, []int{fd}); err != nil {
		return err
	}
	var got arrived
	if err := cmp.Or(writeValue(ctx, control, s.result.Sent), readValue(ctx, control, &got, responseTimeout)); err != nil {
		return err
	}
	res.Rate = perSecond(float64(got.Received), max(got.Elapsed, s.result.SendTime))
	res.Sent, res.Lost = s.result.Sent, s.result.Sent-min(s.result.Sent, got.Received+got.Overflow)
	if warmup := l.Warmup.AsDuration(); warmup == 0 || warmup >= config.Duration {
		return nil
	}
	var secondHalf progress
	err = readValue(ctx, control, &secondHalf, responseTimeout)
	if errors.Is(err, errClosed) { // a Server before 0.7.0 counts only the whole stream
		return nil
	}
	res.Rate = steadyRate(res.Rate, secondHalf)
	return err
}

func (c Client) roundTrips(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	defer stayOnHalf(0)()
	return c.timeRoundTrips(ctx, l, 0, res)
}

func (c Client) timeRoundTrips(ctx context.Context, l *overlaydv1.BenchLoad, stream uint64, res *overlaydv1.MeasureResponse) error {
	fd, err := c.dial(ctx, l, stream)
	if err != nil {
		return err
	}
	defer reset(fd)
	times, _, err := measure(ctx, RoundTripConfig{Size: roundTripSize, Warmup: 2, Duration: l.Duration.AsDuration()}, fd)
	slices.Sort(times)
	for i := 0; i < 1000 && len(times) > 0; i++ {
		res.RoundTrips = append(res.RoundTrips, float64(times[i*len(times)/1000])/float64(time.Microsecond))
	}
	return err
}

func (c Client) connections(ctx context.Context, l *overlaydv1.BenchLoad, res *overlaydv1.MeasureResponse) error {
	for start, n := time.Now(), 1; ; n++ {
		fd, err := c.dial(ctx, l, 0)
		if err != nil {
			return err
		}
		reset(fd)
		if elapsed := time.Since(start); elapsed >= l.Duration.AsDuration() || n == maxConnects || ctx.Err() != nil {
			res.Rate = perSecond(float64(n), elapsed)
			return ctx.Err()
		}
	}
}
