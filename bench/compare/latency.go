package compare

import (
	"context"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
)

// roundTrips returns a workload of sequential one-byte TCP round trips. If busy is set, a bulk flow in the same
// direction fills the queues.
func roundTrips(name string, busy bool) workload {
	quantile := func(name, title string) report.Metric {
		return report.Metric{Name: name, Title: title, Unit: "us", Better: report.Less, Compared: true, Digits: 1}
	}
	w := workload{
		help: "TCP round-trip latency on an idle path",
		Workload: report.Workload{
			Name:    name,
			About:   "Round trip of 1 byte over TCP, there and back, one at a time on an idle path",
			Metrics: []report.Metric{quantile("p50", "p50 us"), quantile("p99", "p99 us"), quantile("p999", "p99.9 us")},
		},
		run: func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			return measureRoundTrips(ctx, s.path, t)
		},
	}
	if busy {
		w.About = "Round trip of 1 byte over TCP, there and back, one at a time beside 1 flow of TCP as fast as it goes"
		w.help = "TCP round-trip latency under load from 1 bulk flow"
		w.run = func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			return besideBulk(ctx, s.path, t)
		}
	}
	return w
}

func measureRoundTrips(ctx context.Context, p path, t timing) ([]float64, error) {
	l, err := afterWarmup(t, func(d time.Duration) (load.Latency, error) {
		return load.RoundTrip(ctx, load.RoundTripConfig{
			From:      p.from,
			To:        p.to,
			Address:   p.address,
			Transport: load.OverTCP,
			Size:      1,
			Duration:  d,
		})
	})
	if err != nil {
		return nil, err
	}
	if l.Count == 0 {
		return nil, errNothing
	}
	us := func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
	return []float64{us(l.P50), us(l.P99), us(l.P999)}, nil
}

// besideBulk measures round trips while a bulk flow runs.
func besideBulk(ctx context.Context, p path, t timing) ([]float64, error) {
	flow := func(ctx context.Context) error {
		_, err := load.TCP(ctx, load.TCPConfig{From: p.from, To: p.to, Address: p.address, Duration: time.Hour})
		return err
	}
	return alongside(ctx, flow, func(ctx context.Context) ([]float64, error) { return measureRoundTrips(ctx, p, t) })
}

// connections returns a workload that opens TCP connections sequentially.
func connections() workload {
	return workload{
		help: "TCP connection rate, one at a time",
		Workload: report.Workload{
			Name:  "connect",
			About: "TCP connections opened one after the other: thousands a second",
			Metrics: []report.Metric{
				{Name: "connections", Title: "OPENED k/s", Unit: "k/s", Better: report.More, Compared: true, Digits: 2},
			},
		},
		run: func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			p := s.path
			r, err := afterWarmup(t, func(d time.Duration) (load.ConnectResult, error) {
				return load.Connect(ctx, load.ConnectConfig{From: p.from, To: p.to, Address: p.address, Duration: d})
			})
			if err != nil {
				return nil, err
			}
			return []float64{r.Rate() / 1e3}, nil
		},
	}
}
