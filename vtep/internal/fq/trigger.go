package fq

import (
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
)

const (
	// backlogLasts is how long a network counts as backlogged after a read. It covers a round of a busy worker.
	backlogLasts = int64(10 * time.Millisecond)
	// bulkLasts is how long a worker or a flow counts as bulk after a large packet.
	bulkLasts = int64(100 * time.Millisecond)
	// slowStart is how long the first packets of a transfer may be small.
	slowStart = int64(50 * time.Millisecond)
	// onLasts is how long queueing stays on after its last cause.
	onLasts = int64(250 * time.Millisecond)
)

// Trigger decides when a worker reads ahead into its Scheduler. That costs throughput, because packets leave the CPU cache
// while they wait. So it is on only while there is something to choose: bulk traffic shares the worker with interactive
// flows, or several networks have a backlog. The zero value is ready for use.
type Trigger struct {
	until                int64
	network              addr.VNI // the last with a backlog
	networkUntil         int64
	bulkSince, bulkUntil int64
	bulkFlows            [64]int64 // by hash: the end of the flow's time as bulk
}

// On reports whether the worker should read ahead.
func (t *Trigger) On(now int64) bool { return now < t.until }

// Backlog records a read from l. more means that the kernel may have more packets.
func (t *Trigger) Backlog(now int64, l *Lane, more bool) {
	if l.Class.VNI == 0 || !more && l.Empty() {
		return
	}
	if l.Class.VNI != t.network && now < t.networkUntil {
		t.until = now + onLasts
	}
	t.network, t.networkUntil = l.Class.VNI, now+backlogLasts
}

// Bulk records that the worker has forwarded large packets.
func (t *Trigger) Bulk(now int64) {
	if !t.Watching(now) {
		t.bulkSince, t.until = now, 0
	}
	t.bulkUntil = now + bulkLasts
}

// Watching reports whether the worker has bulk traffic. Otherwise it need not call Delivered.
func (t *Trigger) Watching(now int64) bool { return now < t.bulkUntil }

// Delivered records a packet with data for this host, and reports whether it is interactive: it is one frame, and its flow has
// no large packets.
func (t *Trigger) Delivered(now int64, flow uint32, frames, bytes int) (interactive bool) {
	bulk := &t.bulkFlows[flow>>16%uint32(len(t.bulkFlows))]
	if !IsSmall(bytes) {
		*bulk = now + bulkLasts
	}
	if frames > 1 || now < *bulk || !t.Watching(now) || now-t.bulkSince < slowStart {
		return false
	}
	t.until = now + onLasts
	return true
}
