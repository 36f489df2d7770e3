package load

import (
	"context"
	"net"
	"time"
)

const (
	// silentWindow is how long a measurement of bulk TCP lasts if no data arrives. It covers three retransmission timeouts.
	silentWindow = 2 * time.Second
	// arrivalPoll is the interval at which such a measurement looks for data.
	arrivalPoll = 10 * time.Millisecond
)

// awaitArrival keeps a measurement that began at start open until data has arrived, or until silentWindow has passed. One
// retransmission timeout, a low rate limit or a busy host can outlast a short measurement. The path is then slow, and not dead.
func awaitArrival(ctx context.Context, start time.Time, arrived func() bool) {
	for !arrived() && time.Since(start) < silentWindow {
		if pause(ctx, arrivalPoll) != nil {
			return
		}
	}
}

// metered reports whether the result covers only a measurement window.
func (c TCPConfig) metered() bool { return c.Bytes == 0 && (c.Warmup > 0 || c.OnWindow != nil) }

// sentEnough reports whether a sender may stop. Metered flows run at full speed until the last snapshot.
func (b *bulk) sentEnough(start time.Time) bool {
	if b.config.metered() {
		return b.enough.Load()
	}
	return time.Since(start) >= b.config.Duration
}

// meter waits for the warm-up and then measures the flows for Duration. If ctx ends, it returns early with an invalid
// result.
func (b *bulk) meter(ctx context.Context) TCPResult {
	if pause(ctx, b.config.Warmup) != nil {
		return TCPResult{}
	}
	// OnWindow runs outside the window, so that it does not affect the result.
	if b.config.OnWindow != nil {
		b.config.OnWindow(true)
	}
	start, before := time.Now(), b.snapshot()
	_ = pause(ctx, b.config.Duration) // the caller checks ctx
	awaitArrival(ctx, start, func() bool { return b.receivedSince(before) })
	elapsed, after := time.Since(start), b.snapshot()
	if b.config.OnWindow != nil {
		b.config.OnWindow(false)
	}
	return TCPResult{
		Forward: after.Forward.since(before.Forward, elapsed),
		Reverse: after.Reverse.since(before.Reverse, elapsed),
	}
}

// receivedSince reports whether data has arrived in each direction of the transfer since a snapshot.
func (b *bulk) receivedSince(before TCPResult) bool {
	forward := b.config.Direction == Reverse || b.forward.bytes.Load() > before.Forward.Bytes
	reverse := b.config.Direction == Forward || b.reverse.bytes.Load() > before.Reverse.Bytes
	return forward && reverse
}

// snapshot reads the counters of the running flows.
func (b *bulk) snapshot() TCPResult {
	res := TCPResult{Forward: Transfer{Bytes: b.forward.bytes.Load()}, Reverse: Transfer{Bytes: b.reverse.bytes.Load()}}
	if b.config.Direction != Reverse {
		res.Forward.addTCPInfo(b.clients)
	}
	if b.config.Direction != Forward {
		res.Reverse.addTCPInfo(b.servers)
	}
	return res
}

// addTCPInfo adds the senders' retransmissions and MSS.
func (t *Transfer) addTCPInfo(senders []*net.TCPConn) {
	for _, conn := range senders {
		if retransmits, mss, err := tcpInfo(conn); err == nil {
			t.Retransmits += retransmits
			t.MSS = max(t.MSS, int(mss))
		}
	}
}

// since returns the difference from an earlier snapshot.
func (t Transfer) since(before Transfer, elapsed time.Duration) Transfer {
	t.Bytes -= before.Bytes
	t.Retransmits -= min(t.Retransmits, before.Retransmits)
	if t.Bytes > 0 {
		t.Elapsed = elapsed
	}
	return t
}
