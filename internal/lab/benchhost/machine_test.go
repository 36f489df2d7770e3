//go:build linux

package benchhost

import (
	"testing"

	"github.com/prometheus/procfs"
)

func TestStealTimeIsNotIdle(t *testing.T) {
	for _, c := range []struct {
		core           procfs.CPUStat
		share, busiest float64
	}{
		{procfs.CPUStat{User: 1, Idle: 3}, 0.25, 0.25},
		{procfs.CPUStat{SoftIRQ: 1, Steal: 3}, 0.25, 1},
		{procfs.CPUStat{System: 1, Steal: 2, Idle: 1}, 0.25, 0.5},
		{procfs.CPUStat{Steal: 4}, 0, 0},
		{procfs.CPUStat{User: 4.01}, 1, 1},
	} {
		before := CPUTimes{cores: map[int64]procfs.CPUStat{0: {}, 1: {}}}
		after := CPUTimes{cores: map[int64]procfs.CPUStat{0: c.core, 1: {Idle: 4}}}
		if shares, busiest := usage(before, after, 4); shares[0] != c.share || busiest != c.busiest {
			t.Errorf("%+v: got %v and %v", c, shares, busiest)
		}
	}
}
