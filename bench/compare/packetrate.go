package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/bench/internal/ratesearch"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	// frameHeaders is what a frame has beside its UDP payload. RFC 2544 counts the 4 bytes of the frame check sequence.
	frameHeaders = header.EthernetLen + udpHeaders + 4
	// rateFlows is the number of source ports, which receive queues and parallel links need to share the traffic.
	rateFlows = 16
	// trialShare is the length of a trial, as a share of --duration.
	trialShare = 0.2
	// A search offers no less than leastRate frames a second. A load may have no less than leastBitRate.
	leastRate, leastBitRate = 100, 1e4
)

// errOldReceiver means that the other host does not know the trials of the packet rate.
var errOldReceiver = errors.New("the receiver does not count trials: upgrade the other host to 0.6.0 or later")

// packetRateLoads returns a search for each frame size of RFC 2544, section 9.1. The largest frame is the one that fills the MTU.
func packetRateLoads() (all []loadSpec) {
	for _, frame := range []int{64, 128, 256, 512, 1024, 1280, 0} {
		all = append(all, packetRateLoad(frame))
	}
	return all
}

// withPacketRates adds all frame sizes to the workloads that the user has named, unless those include a size. No names mean all.
func withPacketRates(names []string) []string {
	if len(names) == 0 {
		return nil
	}
	all := slices.Clone(names)
	for _, l := range packetRateLoads() {
		if slices.Contains(names, l.Name) {
			return names
		}
		all = append(all, l.Name)
	}
	return all
}

func packetRateLoad(frame int) loadSpec {
	l := loadSpec{kind: overlaydv1.BenchLoad_KIND_PACKET_RATE, share: trialShare, linkShare: 1.2}
	l.Name, l.About = "rate-mtu", "the highest rate without loss of frames that fill the MTU of each contender"
	if frame > 0 {
		l.size = frame - frameHeaders
		l.Name, l.About = fmt.Sprintf("rate-%d", frame), fmt.Sprintf("the highest rate without loss of frames of %d bytes", frame)
	}
	l.add(report.Metric{Name: report.LosslessMetric, Title: "NO LOSS k/s", Unit: "k/s", Better: report.More, Compared: true, Digits: 1},
		func(s sample) float64 { return s.search.Lossless / 1e3 })
	l.add(report.Metric{Name: report.PeakMetric, Title: "PEAK k/s", Unit: "k/s", Better: report.More, Compared: true, Digits: 1},
		func(s sample) float64 { return s.search.Highest / 1e3 })
	l.add(report.Metric{Name: report.FrameMetric, Title: "FRAME", Unit: "bytes", Better: report.More},
		func(s sample) float64 { return float64(s.load.Size + frameHeaders) })
	l.addLimit(report.SenderLimit, ratesearch.Sender)
	l.addLimit(report.ReceiverLimit, ratesearch.Receiver)
	l.addLimit(report.OfferLimit, ratesearch.Ceiling)
	return l
}

// addLimit adds the metric that is 1 in the rounds that had this limit.
func (l *loadSpec) addLimit(name report.RateLimit, limit ratesearch.Limit) {
	m := report.Metric{Name: name.Metric(), Title: "LIMITED BY " + string(name), Unit: "0 or 1", Better: report.Less}
	l.add(m, func(s sample) float64 {
		if s.search.Limit == limit {
			return 1
		}
		return 0
	})
}

func (l loadSpec) isPacketRate() bool { return l.kind == overlaydv1.BenchLoad_KIND_PACKET_RATE }

func trialTime(duration time.Duration) time.Duration {
	return time.Duration(trialShare * float64(duration))
}

// searchSeconds estimates the time of a search that the path limits. Other searches end after one trial.
func searchSeconds(duration time.Duration) float64 {
	const trials, pause = 6, 0.06
	return trials * (trialTime(duration).Seconds() + pause)
}

// packetRateNotes returns the method of the packet rate, if the run measures it.
func (v *overview) packetRateNotes() []string {
	if !slices.ContainsFunc(v.loads, loadSpec.isPacketRate) {
		return nil
	}
	return []string{fmt.Sprintf("The packet rate is searched to %g %% in each round, with trials of %v and %d UDP flows in one direction. "+
		"RFC 2544 asks for trials of 60 s, which meet more rare losses and may give a lower rate.",
		100*ratesearch.Resolution, trialTime(v.Duration), rateFlows)}
}

// searchRate runs the trials of one search. The rate of the load is the highest that it may offer.
func searchRate(ctx context.Context, hosts hostPair, contender string, l *overlaydv1.BenchLoad) (ratesearch.Result, error) {
	bits := 8 * float64(l.Size)
	search := ratesearch.Search{Floor: max(leastRate, math.Ceil(leastBitRate/bits)), Ceiling: cmp.Or(l.Rate/bits, math.Inf(1))}
	var trials []ratesearch.Trial
	for rate, ok := search.Next(nil); ok; rate, ok = search.Next(trials) {
		t, err := runTrial(ctx, hosts, contender, l, rate)
		if err != nil {
			return ratesearch.Result{}, err
		}
		trials = append(trials, t)
	}
	result := ratesearch.Conclude(trials)
	if result.Highest == 0 {
		return result, errNothing
	}
	return result, nil
}

// runTrial offers the datagrams of a load at a rate in frames a second.
func runTrial(ctx context.Context, hosts hostPair, contender string, l *overlaydv1.BenchLoad, rate float64) (ratesearch.Trial, error) {
	l = proto.CloneOf(l)
	l.Flows, l.Rate = rateFlows, 0
	if !math.IsInf(rate, 1) {
		l.Rate = rate * 8 * float64(l.Size)
	}
	res, err := hosts.measure(ctx, contender, l)
	if err != nil {
		return ratesearch.Trial{}, err
	}
	t := res.Trial
	if t == nil {
		return ratesearch.Trial{}, errOldReceiver
	}
	if t.Sent == 0 || !(t.SendSeconds > 0) {
		return ratesearch.Trial{}, errors.New("the sender has sent nothing")
	}
	return ratesearch.Trial{
		Offered: rate, Sent: t.Sent, Received: t.Received, Overflow: t.Overflow,
		SendSeconds: t.SendSeconds, ArrivalSeconds: t.ArrivalSeconds,
	}, nil
}
