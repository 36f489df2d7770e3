package compare

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// ratePair is a hostPair whose parts each have a highest rate, in frames a second.
type ratePair struct {
	hostPair
	sender, path, receiver float64
	highestOffer           float64 // payload bits a second
}

func (p *ratePair) measure(_ context.Context, _ string, l *overlaydv1.BenchLoad) (*overlaydv1.MeasureResponse, error) {
	if err := load.Check(l); err != nil {
		return nil, err
	}
	p.highestOffer = max(p.highestOffer, l.Rate)
	sent := p.sender
	if l.Rate > 0 {
		sent = min(sent, l.Rate/8/float64(l.Size))
	}
	carried := min(sent, p.path)
	received := min(carried, p.receiver)
	return &overlaydv1.MeasureResponse{Trial: &overlaydv1.BenchTrial{
		Sent: uint64(sent), Received: uint64(received), Overflow: uint64(carried) - uint64(received), SendSeconds: 1,
	}}, nil
}

func rateOverview(t *testing.T, s settings) *overview {
	t.Helper()
	s.overview, s.wires = true, []string{wireCard.name}
	s.Contenders, s.Rounds, s.Duration, s.Progress = []string{kernelName}, 2, time.Second, io.Discard
	v, err := newOverview(t.Context(), &s)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func measureRates(t *testing.T, v *overview, hosts hostPair) *report.Report {
	t.Helper()
	r := &report.Report{Overview: &report.Overview{Overhead: vxlanOverhead}}
	if err := v.measure(t.Context(), hosts, r, map[string]int{kernelName: 1450}); err != nil {
		t.Fatal(err)
	}
	r.Summarise()
	return r
}

func TestPacketRateLimits(t *testing.T) {
	const onTheWire = 8 * (60 + vxlanOverhead) // bits of the smallest frame, as --rate counts them
	for want, c := range map[report.RateLimit]struct {
		hosts ratePair
		rate  bitRate
	}{
		report.PathLimit:     {hosts: ratePair{sender: 9e5, path: 1e5, receiver: 5e5}},
		report.SenderLimit:   {hosts: ratePair{sender: 1e5, path: 9e5, receiver: 5e5}},
		report.ReceiverLimit: {hosts: ratePair{sender: 9e5, path: 5e5, receiver: 1e5}},
		report.OfferLimit:    {hosts: ratePair{sender: 9e5, path: 5e5, receiver: 5e5}, rate: 1e5 * onTheWire},
	} {
		v := rateOverview(t, settings{rate: c.rate, Options: Options{Workloads: []string{"rate-64"}}})
		r := measureRates(t, v, &c.hosts)
		got := r.Result(kernelName, "rate-64", report.LosslessMetric)
		if got == nil || got.Limit != want || math.Abs(got.Median-99) > 1.5 || len(got.Samples) != 2 {
			t.Errorf("want two rounds of 100 k/s, limited by the %s: %+v, %v", want, got, r.Failures)
		}
		if c.rate > 0 && c.hosts.highestOffer > 1.001*1e5*18*8 {
			t.Errorf("a trial exceeds --rate: %v", c.hosts.highestOffer)
		}
	}
}

func TestPacketRateSizes(t *testing.T) {
	v := rateOverview(t, settings{packetRate: true, rate: 1e6, Options: Options{Workloads: []string{oneFlow}}})
	v.leaveOut(oneFlow)
	r := measureRates(t, v, &ratePair{sender: 1e6, path: 1e6, receiver: 1e6})
	var frames []float64
	for _, w := range r.Workloads {
		frames = append(frames, r.Result(kernelName, w.Name, report.FrameMetric).Median)
	}
	if !slices.Equal(frames, []float64{64, 128, 256, 512, 1024, 1280, 1468}) {
		t.Errorf("frames of %v bytes, failures %v", frames, r.Failures)
	}
	if slices.ContainsFunc(rateOverview(t, settings{}).loads, loadSpec.isPacketRate) {
		t.Error("a run searches without being asked to")
	}
	if v := rateOverview(t, settings{packetRate: true, Options: Options{Workloads: []string{"rate-mtu"}}}); len(v.loads) != 1 {
		t.Errorf("a run with one frame size has %d workloads", len(v.loads))
	}
}

func TestPacketRateOfADeadPath(t *testing.T) {
	v := rateOverview(t, settings{Options: Options{Workloads: []string{"rate-64"}}})
	r := measureRates(t, v, &ratePair{sender: 1e6})
	if len(r.Results) > 0 || len(r.Failures) != 2 || !strings.Contains(r.Failures[0].Error, errNothing.Error()) {
		t.Errorf("results %v, failures %v", r.Results, r.Failures)
	}
}

func TestTrialWithoutAnswer(t *testing.T) {
	hosts := &recorder{loads: map[string][]string{}}
	if _, err := searchRate(t.Context(), hosts, kernelName, &overlaydv1.BenchLoad{Size: 18}); !errors.Is(err, errOldReceiver) {
		t.Error(err)
	}
}
