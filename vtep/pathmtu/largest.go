package pathmtu

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// Largest runs a Search to its end for a caller that sends its own probes and waits for them, such as pings. It returns the largest
// size up to limit that passes, or 0 if none from 576 bytes on does.
//
// round probes some ascending sizes, and returns the largest that passes, or 0. It has to repeat lost probes itself, because Largest asks
// for no size twice.
func Largest(limit int, round func(sizes []int) int) int {
	s := NewSearch(netip.IPv4Unspecified(), mtu.UnderlayMTU(limit), false) // a tunnel may carry less than IPv6's minimum
	passes, fails := s.small, limit+1
	for now := time.Unix(1, 0); !s.Settled(); now = latest(now, s.Next()) {
		probes := s.Poll(now, nil)
		var open []int
		for _, p := range probes {
			if passes < p.Size && p.Size < fails {
				open = append(open, p.Size)
			}
		}
		slices.Sort(open)
		open = slices.Compact(open)
		if len(open) > 0 {
			passes = max(passes, round(open))
		}
		if i := slices.IndexFunc(open, func(size int) bool { return size > passes }); i >= 0 {
			fails = open[i]
		}
		for _, p := range probes {
			if p.Size <= passes {
				s.Acked(now, p)
			}
		}
	}
	return s.lo
}
