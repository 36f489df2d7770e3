package compare

import (
	"context"
	"fmt"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
)

// fullDatagram is the largest UDP payload that fits every contender: the overlay MTU of 1450 minus the IPv4 and UDP
// headers.
const fullDatagram = 1450 - 20 - 8

// packets returns a workload of unlimited UDP with sendmmsg and recvmmsg.
func packets(name string, size, flows int) workload {
	from := "1 flow"
	if flows > 1 {
		from = fmt.Sprintf("%d flows", flows)
	}
	return stream(name, fmt.Sprintf("UDP, %s of datagrams with %d bytes, sent as fast as the sender can, many in one call: "+
		"thousands a second, and what was lost", from, size),
		fmt.Sprintf("UDP packet rate and loss, %d bytes, %s, batched sends", size, from),
		load.UDPConfig{Size: size, Flows: flows})
}

// plain returns a UDP workload with one datagram per system call and default socket buffers. rate is in datagrams per
// second; 0 = unlimited.
func plain(name string, size int, rate float64) workload {
	pace, limit := "as fast as the sender can", ""
	if rate > 0 {
		pace, limit = fmt.Sprintf("%.0f a second", rate), fmt.Sprintf(" at %.0f packets/s", rate)
	}
	return stream(name, fmt.Sprintf("UDP, 1 flow of datagrams with %d bytes, %s, one in each call: thousands a second, and what was lost",
		size, pace),
		fmt.Sprintf("UDP packet rate and loss, %d bytes, 1 flow%s, one datagram per system call", size, limit),
		load.UDPConfig{Size: size, Rate: rate, Plain: true})
}

// stream returns a UDP workload. Each run fills in the endpoints and duration of c.
func stream(name, about, help string, c load.UDPConfig) workload {
	return workload{
		help: help,
		Workload: report.Workload{
			Name:  name,
			About: about,
			Metrics: []report.Metric{
				{Name: "received", Title: "RECEIVED k/s", Unit: "k/s", Better: report.More, Compared: true, Digits: 1},
				{Name: "sent", Title: "SENT k/s", Unit: "k/s", Better: report.More, Digits: 1},
				{Name: "loss", Title: "LOST %", Unit: "%", Better: report.Less, Digits: 2},
				{Name: "overflow", Title: "AT RECEIVER %", Unit: "%", Better: report.Less, Digits: 2},
				{Name: "reordered", Title: "REORDERED", Unit: "datagrams", Better: report.Less},
			},
		},
		run: func(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
			r, err := afterWarmup(t, func(d time.Duration) (load.UDPResult, error) {
				c := c
				c.From, c.To, c.Address, c.Duration = s.path.from, s.path.to, s.path.address, d
				return load.UDP(ctx, c)
			})
			switch {
			case err != nil:
				return nil, err
			case r.Received == 0:
				return nil, errNothing
			case r.Corrupt > 0:
				return nil, fmt.Errorf("%d datagrams arrived corrupted", r.Corrupt)
			}
			return []float64{
				r.Rate() / 1e3,
				r.SendRate() / 1e3,
				100 * r.Loss(),
				100 * float64(r.Overflow) / float64(r.Sent),
				float64(r.Reordered),
			}, nil
		},
	}
}
