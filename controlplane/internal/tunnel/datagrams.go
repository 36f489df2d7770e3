package tunnel

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/loop"
)

// Datagrams of the VTEP travel one hop, between a node and a hub. Each has its length (2) in front.
const (
	datagramHeaderLen = 2
	maxDatagram       = math.MaxUint16

	// The queue holds about what the connection carries in queueTime. More would only delay the containers' traffic and the path probes.
	queueTime                        = 100 * time.Millisecond
	minQueue, initialQueue, maxQueue = 4 << 10, 128 << 10, 1 << 20 // bytes
	// writesPerQueue splits a full queue into that many writes. The other streams of the session get a turn between two writes.
	writesPerQueue = 8
)

// Errors of SendDatagram.
var (
	ErrNoConnection = errors.New("no TLS connection to that node carries datagrams")
	ErrQueueFull    = errors.New("the queue of the TLS connection is full")

	errTooLong = errors.New("the datagram is longer than 65535 bytes")
)

// SendDatagram queues a copy of a datagram for a hub of this node, or for a node whose hub this is. It never blocks.
func (t *Tunnel) SendDatagram(node uint64, payload []byte) error {
	if len(payload) > maxDatagram {
		return errTooLong
	}
	s := t.sessionWith(addr.Placeholder(node))
	if s == nil {
		return ErrNoConnection
	}
	q := s.datagrams.Load()
	if q == nil {
		return ErrNoConnection
	}
	return q.add(payload)
}

// datagramQueue holds the datagrams that wait for one session.
type datagramQueue struct {
	filled loop.Signal

	mu      sync.Mutex
	waiting []byte
	limit   int // bytes
}

func newDatagramQueue() *datagramQueue {
	return &datagramQueue{filled: loop.NewSignal(), limit: initialQueue}
}

func (q *datagramQueue) add(payload []byte) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) >= q.limit {
		return ErrQueueFull
	}
	if len(q.waiting) == 0 {
		q.filled.Notify()
	}
	q.waiting = append(binary.BigEndian.AppendUint16(q.waiting, uint16(len(payload))), payload...)
	return nil
}

// flush writes what waits. It takes spare as the next buffer, and returns the one that it has written.
func (q *datagramQueue) flush(to io.Writer, spare []byte) ([]byte, error) {
	q.mu.Lock()
	batch, limit := q.waiting, q.limit
	q.waiting = spare[:0]
	q.mu.Unlock()

	began := time.Now()
	for rest := batch; len(rest) > 0; {
		n, err := to.Write(rest[:min(len(rest), limit/writesPerQueue)])
		if err != nil {
			return nil, err
		}
		rest = rest[n:]
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.limit = nextLimit(limit, len(batch), time.Since(began))
	return batch, nil
}

// nextLimit returns the size of the queue after a batch has taken some time to write.
func nextLimit(limit, batch int, took time.Duration) int {
	if took > queueTime {
		carried := int(int64(batch) * int64(queueTime) / int64(took))
		return max(minQueue, min(limit, carried))
	}
	if batch >= limit/2 {
		return min(2*limit, maxQueue)
	}
	return limit
}

// exchangeDatagrams makes a stream carry the session's datagrams, and passes those that it reads to receive. It ends with the session, and
// ends the session if the stream fails.
func (s *session) exchangeDatagrams(over *stream, q *datagramQueue, receive func(payload []byte)) {
	var writing sync.WaitGroup
	defer writing.Wait()
	defer s.close()
	writing.Go(func() {
		defer s.close()
		var spare []byte
		for err := error(nil); err == nil; {
			select {
			case <-q.filled:
				spare, err = q.flush(over, spare)
			case <-s.mux.CloseChan():
				return
			}
		}
	})
	_ = readDatagrams(over, receive) // the session's owner notices its end
}

// readDatagrams passes on datagrams until reading fails.
func readDatagrams(from io.Reader, receive func(payload []byte)) error {
	// Most sessions never carry a datagram, so the buffer waits for the first one.
	var first [datagramHeaderLen]byte
	if _, err := io.ReadFull(from, first[:]); err != nil {
		return err
	}
	r := bufio.NewReaderSize(from, 2*maxDatagram)
	for length := int(binary.BigEndian.Uint16(first[:])); ; {
		payload, err := r.Peek(length)
		if err != nil {
			return err
		}
		receive(payload)
		_, _ = r.Discard(length) // buffered
		if _, err := io.ReadFull(r, first[:]); err != nil {
			return err
		}
		length = int(binary.BigEndian.Uint16(first[:]))
	}
}
