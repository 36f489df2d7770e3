package compare

import (
	"context"
	"errors"
	"fmt"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

// bulkMetrics describes the values that measureBulk returns.
func bulkMetrics() []report.Metric {
	return []report.Metric{
		{Name: throughput, Title: "Gb/s", Unit: "Gb/s", Better: report.More, Compared: true, Digits: 2},
		{Name: cpuPerGB, Title: "CPU s/GB", Unit: "CPU seconds per 10^9 bytes", Better: report.Less, Compared: true, Digits: 3},
		{Name: "retransmits", Title: "SENT AGAIN", Unit: "segments", Better: report.Less},
	}
}

// bulk returns a workload of unlimited TCP in one direction.
func bulk(name string, flows int, direction load.Direction) workload {
	plural, way, reverse := "s", "in one direction", ""
	if flows == 1 {
		plural = ""
	}
	if direction == load.Reverse {
		way, reverse = "in the other direction", ", reverse direction"
	}
	return workload{
		help: fmt.Sprintf("TCP throughput and CPU cost, %d flow%s%s", flows, plural, reverse),
		Workload: report.Workload{
			Name:    name,
			About:   fmt.Sprintf("TCP, %d flow%s %s: payload received, and the CPU time of the whole machine for it", flows, plural, way),
			Metrics: bulkMetrics(),
		},
		run: func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			p := s.path
			config := load.TCPConfig{
				From:       p.from,
				To:         p.to,
				Address:    p.address,
				Direction:  direction,
				Flows:      flows,
				Translated: s.inside != nil,
			}
			return measureBulk(ctx, config, t, nil)
		},
	}
}

// measureBulk runs a TCP transfer. It calls onWindow, if set, at the start and end of the measurement window.
func measureBulk(ctx context.Context, c load.TCPConfig, t timing, onWindow func() error) ([]float64, error) {
	var cpu [2]benchhost.CPUTimes
	var windowErr error
	c.Warmup, c.Duration = t.warmup, t.duration
	c.OnWindow = func(begins bool) {
		which := 1
		if begins {
			which = 0
		}
		var err error
		cpu[which], err = benchhost.ReadCPU()
		if err == nil && onWindow != nil {
			err = onWindow()
		}
		windowErr = errors.Join(windowErr, err)
	}
	r, err := load.TCP(ctx, c)
	moved := r.Forward
	if c.Direction == load.Reverse {
		moved = r.Reverse
	}
	switch {
	case err != nil:
		return nil, err
	case windowErr != nil:
		return nil, windowErr
	case moved.Bytes == 0:
		return nil, errNothing
	}
	busy := cpu[1].Busy - cpu[0].Busy
	return []float64{
		moved.BitsPerSecond() / 1e9,
		busy.Seconds() / (float64(moved.Bytes) / 1e9),
		float64(moved.Retransmits),
	}, nil
}

// peers returns a workload of concurrent TCP flows from one host, one to each peer.
func peers(name string, count int) workload {
	return workload{
		help: fmt.Sprintf("total TCP throughput to %d peers, 1 flow each", count),
		Workload: report.Workload{
			Name: name,
			About: fmt.Sprintf("TCP from one host to %d others at the same time, 1 flow to each, over one bridge: "+
				"the sum of the payload received", count),
			Metrics: bulkMetrics(),
		},
		scenario: func(c *contender) testbed.Scenario {
			sc := c.hosts("peers-"+c.name, count+1, testbed.Bridged)
			sc.Networks = []testbed.NetworkSpec{c.network(network, networkVNI, sc.Hosts...)}
			return sc
		},
		run: func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			c := load.TCPConfig{From: s.path.from, To: s.path.to, Address: s.path.address}
			for _, h := range s.lab.Hosts()[2:] {
				c.Others = append(c.Others, load.Receiver{To: h, Address: h.Overlay(network)})
			}
			return measureBulk(ctx, c, t, nil)
		},
	}
}
