package tunnel

import (
	"math"
	"time"
)

// A node pings each hub. These are the pauses between an answer and the next ping.
const (
	// A NAT may change its address or forget a connection without notice.
	inUseGap = time.Second
	// A node without traffic may notice that later. The TCP timeouts of NAT routers are minutes or hours.
	idleGap = 25 * time.Second
	// Other nodes may be a thousand, so they ask less of a hub.
	ordinaryGap = 5 * time.Second
)

const (
	// minPatience is how long a node waits for an answer on a fast line, before it dials a replacement.
	minPatience = 3 * time.Second
	// roundTrips is how many round trips are added to a timeout. A call takes four, and so does a segment that TCP sends twice.
	roundTrips = 4
	// idleMargin covers a queue that has filled since an idle node last measured it.
	idleMargin = 20 * time.Second
	// slowRoundTrip is the round trip from which gossip's own probes would time out now and then.
	slowRoundTrip = 300 * time.Millisecond
	// maxRoundTrip limits a measurement. A later answer has waited for the end of an outage.
	maxRoundTrip = 10 * time.Second
	// peakHalfLife is how fast a long round trip is forgotten.
	peakHalfLife = 30 * time.Second
	// maxSilence is the longest silence that a node can announce.
	maxSilence = idleGap + idleMargin + minPatience + roundTrips*maxRoundTrip
)

// peak follows the longest recent round trip. A deep queue fills and empties within seconds, so an average would be too short.
type peak struct {
	value time.Duration
	at    time.Time
}

// with returns the peak after a measurement.
func (p peak) with(now time.Time, sample time.Duration) peak {
	decayed := time.Duration(float64(p.value) * math.Exp2(-float64(now.Sub(p.at))/float64(peakHalfLife)))
	return peak{value: max(decayed, min(sample, maxRoundTrip)), at: now}
}

// pace has what the timing of a session depends on.
type pace struct {
	behindNAT bool
	idle      bool // the node is behind NAT and has no traffic, and the hub accepts promises
	roundTrip time.Duration
}

func (p pace) gap() time.Duration {
	switch {
	case !p.behindNAT:
		return ordinaryGap
	case p.idle:
		return idleGap
	}
	return inUseGap
}

// usualWait is the silence after a ping that makes the node dial a replacement. A needless one costs only its handshake.
func (p pace) usualWait() time.Duration { return minPatience + p.roundTrip }

// patience is the silence after a ping from which a session counts as dead.
func (p pace) patience() time.Duration { return minPatience + roundTrips*p.roundTrip }

// promise returns what the hub may expect. The values are rounded, so that jitter causes no messages.
func (p pace) promise() promise {
	const step = 250 * time.Millisecond
	p.roundTrip = p.roundTrip.Round(step)
	silence := p.gap() + p.patience()
	if p.idle {
		silence += idleMargin
	}
	return promise{behindNAT: p.behindNAT, silence: silence, roundTrip: p.roundTrip}
}
