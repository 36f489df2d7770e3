//test:norace

package ratesearch

import (
	"math"
	"math/rand/v2"
	"testing"
)

const trialSeconds = 0.2

// model is a sender, a path and a receiver, each with its highest rate.
type model struct {
	sender, path, receiver float64
	queue                  float64 // seconds of the path
	overloaded             float64 // the share of its rate that the path keeps under overload; 0 = all
	loss                   float64 // at any rate
}

func (m model) trial(offered float64) Trial {
	sent := math.Ceil(min(offered, m.sender) * trialSeconds)
	carried := min(sent, math.Floor(m.path*(trialSeconds+m.queue)))
	if carried < sent && m.overloaded > 0 {
		carried = math.Floor(carried * m.overloaded)
	}
	carried = math.Floor(carried * (1 - m.loss))
	arrival := carried / m.path
	received := min(carried, math.Floor(m.receiver*max(trialSeconds, arrival)))
	return Trial{
		Offered: offered, Sent: uint64(sent), Received: uint64(received), Overflow: uint64(carried - received),
		SendSeconds: sent / min(offered, m.sender), ArrivalSeconds: arrival,
	}
}

// run searches, and checks that every rate is within the range.
func run(t *testing.T, s Search, trial func(offered float64) Trial) (Result, []Trial) {
	t.Helper()
	var trials []Trial
	for rate, ok := s.Next(nil); ok; rate, ok = s.Next(trials) {
		if !(rate >= min(s.Floor, s.Ceiling) && rate <= s.Ceiling) || len(trials) == MaxTrials {
			t.Fatalf("%+v offers %v after %+v", s, rate, trials)
		}
		trials = append(trials, trial(rate))
	}
	return Conclude(trials), trials
}

func between(r *rand.Rand, low, high float64) float64 { return low * math.Pow(high/low, r.Float64()) }

// TestFindsTheNarrowestPart draws the four limits so that one is clearly the lowest.
func TestFindsTheNarrowestPart(t *testing.T) {
	const runs = 4000
	r, total := rand.New(rand.NewPCG(1, 2)), 0
	for range runs {
		lowest, want := between(r, 1e4, 1e7), Limit(r.IntN(4))
		var rates [4]float64
		for i := range rates {
			rates[i] = lowest * between(r, 1.2, 30)
		}
		if r.IntN(2) == 0 {
			rates[Ceiling] = math.Inf(1)
		}
		rates[want] = lowest
		m := model{sender: rates[Sender], path: rates[Path], receiver: rates[Receiver]}
		if r.IntN(2) == 0 {
			m.queue = between(r, 0.001, 1)
		}
		if r.IntN(3) == 0 {
			m.overloaded = between(r, 0.2, 1)
		}
		got, trials := run(t, Search{Floor: 100, Ceiling: rates[Ceiling]}, m.trial)
		total += len(trials)
		if share := got.Lossless / lowest; got.Limit != want || share > 1.001 || share < 0.999-Resolution || got.Highest < got.Lossless {
			t.Fatalf("%+v below %v: got %+v, want limit %d at %v, from %+v", m, rates[Ceiling], got, want, lowest, trials)
		}
	}
	if mean := float64(total) / runs; mean > 4 {
		t.Errorf("a search takes %.1f trials on average", mean)
	}
}

func TestPathThatAlwaysLoses(t *testing.T) {
	for _, loss := range []float64{0.001, 0.5, 1} {
		m := model{sender: 1e6, path: 1e7, receiver: 1e7, loss: loss}
		got, trials := run(t, Search{Floor: 100, Ceiling: math.Inf(1)}, m.trial)
		if got.Lossless != 0 || got.Limit != Path || math.Abs(got.Highest-1e6*(1-loss)) > 10 || trials[len(trials)-1].Offered != 100 {
			t.Errorf("loss %v: %+v from %+v", loss, got, trials)
		}
	}
}

func TestCeilingBelowFloor(t *testing.T) {
	m := model{sender: 1e6, path: 1e7, receiver: 1e7, loss: 0.5}
	if got, trials := run(t, Search{Floor: 100, Ceiling: 50}, m.trial); len(trials) != 1 || got.Lossless != 0 {
		t.Errorf("%+v from %+v", got, trials)
	}
}

// TestAnyOutcome has trials that fail at random. The search ends, and reports only a rate that has arrived without loss.
func TestAnyOutcome(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 4000 {
		failing := r.Float64()
		got, trials := run(t, Search{Floor: 100, Ceiling: between(r, 10, 1e8)}, func(offered float64) Trial {
			trial := model{sender: between(r, 1e3, 1e6), path: 1e9, receiver: 1e9}.trial(offered)
			if r.Float64() < failing {
				trial.Received = r.Uint64N(trial.Sent)
				trial.Overflow = r.Uint64N(trial.Sent - trial.Received + 1)
			}
			return trial
		})
		proven := 0.0
		for _, trial := range trials {
			if trial.Received == trial.Sent {
				proven = max(proven, float64(trial.Received)/trial.SendSeconds)
			}
		}
		if got.Lossless != proven {
			t.Fatalf("%+v from %+v", got, trials)
		}
	}
}

// TestLaggingSender has a sender that other programs keep from its rate.
func TestLaggingSender(t *testing.T) {
	trial := func(offered float64, sent, received uint64) Trial {
		return Trial{Offered: offered, Sent: sent, Received: received, SendSeconds: 1}
	}
	overload, lagging := trial(math.Inf(1), 3000, 1000), trial(1050, 600, 600)
	if got := Conclude([]Trial{overload, trial(1000, 700, 700), lagging}); got != (Result{700, 1000, Sender}) {
		t.Errorf("no trial has come near the path's rate: %+v", got)
	}
	if got := Conclude([]Trial{overload, trial(1000, 990, 990), lagging}); got != (Result{990, 1000, Path}) {
		t.Errorf("one trial has reached the path's rate: %+v", got)
	}
}
