package load

import "time"

const (
	// burstTime is how much of a paced stream one system call sends. Shorter sleeps are not exact.
	burstTime = 250 * time.Microsecond
	// maxCatchUp is how much of a delay the sender makes up for. More would be a burst far above the rate, and its loss would be
	// blamed on the path. The rest of a delay lowers the rate that was sent.
	maxCatchUp = time.Millisecond
)

// pacer divides a stream into bursts, and says when each is due. Times count from the start of the stream.
type pacer struct {
	length   time.Duration // of the stream
	burst    int           // datagrams
	interval time.Duration // between bursts; 0 = no limit

	bursts uint64        // handed out so far
	due    time.Duration // of the next burst
}

// newPacer returns a pacer for a rate in datagrams a second. 0 means no limit.
func newPacer(rate float64, length time.Duration) pacer {
	if rate == 0 {
		return pacer{length: length, burst: batchLen}
	}
	burst := int(max(1, min(batchLen, rate*burstTime.Seconds())))
	return pacer{length: length, burst: burst, interval: time.Duration(float64(burst) / rate * float64(time.Second))}
}

// next returns the number of the next burst and when it is due. It returns false at the end of the stream.
func (p *pacer) next(now time.Duration) (number uint64, due time.Duration, ok bool) {
	due = max(p.due, now-maxCatchUp)
	// The first burst is always sent, because a stream that sent nothing would show no loss.
	if p.bursts > 0 && max(due, now) >= p.length {
		return 0, 0, false
	}
	p.bursts++
	p.due = due + p.interval
	return p.bursts - 1, due, true
}

// sent returns the number of datagrams of a stream that has ended now, and their time. That includes the pause after the last burst.
func (p *pacer) sent(now time.Duration) (uint64, time.Duration) {
	return p.bursts * uint64(p.burst), max(now, p.due)
}
