package gossip

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

var (
	// ErrTooBig means that a message does not fit into a packet: see MaxMessage.
	ErrTooBig = errors.New("too big for a packet")
	// ErrQueueFull means that the queue is full of messages that have not been sent even once.
	ErrQueueFull = errors.New("too many messages wait to be sent")
)

// maxQueued limits the queue to 1.5 MB of messages, which takes over a second to send.
const maxQueued = 1024

// queue holds outgoing messages, each of which is sent to several nodes. memberlist's own queue keeps oversized
// messages forever and sends the newest first. This one sends the oldest first among messages with the same transmit
// count, because each batch depends on the previous one.
type queue struct {
	dropped *atomic.Uint64

	mu    sync.Mutex
	items []*queued // by sent, then seq
	seq   uint64
}

type queued struct {
	message []byte
	sent    int
	seq     uint64
}

func (q *queued) compare(o *queued) int {
	return cmp.Or(cmp.Compare(q.sent, o.sent), cmp.Compare(q.seq, o.seq))
}

// add queues a message. The caller must not modify it afterwards.
func (q *queue) add(message []byte) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if n := len(q.items); n >= maxQueued {
		if q.items[n-1].sent == 0 {
			return ErrQueueFull
		}
		// Evict the message with the most transmissions.
		q.items = q.items[:n-1]
		q.dropped.Add(1)
	}
	q.seq++
	i, _ := slices.BinarySearchFunc(q.items, &queued{seq: q.seq}, (*queued).compare)
	q.items = slices.Insert(q.items, i, &queued{message: message, seq: q.seq})
	return nil
}

// take returns messages that fit into limit bytes, each costing its length plus overhead. It removes a message after
// times transmissions. It drops and counts messages longer than longest, which occur when the path MTU shrinks.
func (q *queue) take(overhead, limit, longest, times int) [][]byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	var out [][]byte
	keep := q.items[:0]
	for _, m := range q.items {
		size := overhead + len(m.message)
		switch {
		case len(m.message) > longest:
			q.dropped.Add(1)
			continue
		case size <= limit && len(out) < maxParts/2: // memberlist may add parts of its own
			out = append(out, m.message)
			limit -= size
			m.sent++
			if m.sent >= times {
				continue
			}
		}
		keep = append(keep, m)
	}
	clear(q.items[len(keep):])
	q.items = keep
	if len(out) > 0 {
		slices.SortFunc(q.items, (*queued).compare)
	}
	return out
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.items)
}

// sendTimes returns the transmit count per message in a cluster of n nodes. If each receiver forwards to c random
// nodes, a fraction exp(-c) misses the message. With this count, one message in sixty misses one node, regardless of n,
// or one in twenty with 10 % loss. Digests reveal the gap.
func sendTimes(n int) int {
	return 4 + int(math.Ceil(math.Log(float64(n+1))))
}
