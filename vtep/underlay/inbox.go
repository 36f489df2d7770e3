package underlay

import (
	"encoding/binary"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
)

// The limits of what waits in an Inbox. Its reader may hold as much again.
const (
	inboxBytes  = 2 << 20
	inboxTrains = 8192
)

// Inbox is a Receiver for the trains that come by a Connection. Any goroutine may call Put and Close. One goroutine calls the rest.
type Inbox struct {
	fd int // an eventfd

	reading trains
	next    int // index in reading.list

	mu       sync.Mutex
	waiting  trains
	readable bool // fd is
	closed   bool
}

// trains holds copies of trains.
type trains struct {
	list []forward.Received
	mem  []byte
}

// NewInbox returns an empty Inbox.
func NewInbox() (*Inbox, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("creating an eventfd: %w", err)
	}
	return &Inbox{fd: fd}, nil
}

// Close closes the descriptor. The reader must have stopped.
func (in *Inbox) Close() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.closed = true
	return unix.Close(in.fd)
}

// Put queues a copy of a train. It returns false if the Inbox is full or closed.
func (in *Inbox) Put(train forward.Received) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	w := &in.waiting
	if in.closed || len(w.list) == inboxTrains || len(w.mem)+len(train.Data) > inboxBytes {
		return false
	}
	start := len(w.mem)
	w.mem = append(w.mem, train.Data...) // if that moves, earlier trains keep the old memory
	train.Data = w.mem[start:len(w.mem):len(w.mem)]
	w.list = append(w.list, train)
	if !in.readable {
		var one [8]byte
		binary.NativeEndian.PutUint64(one[:], 1)
		_, err := unix.Write(in.fd, one[:])
		in.readable = err == nil // otherwise the next Put tries again
	}
	return true
}

// FD returns a descriptor that is readable while a train is queued.
func (in *Inbox) FD() int { return in.fd }

// Receive is as for a Receiver. The data is valid until the next Receive.
func (in *Inbox) Receive(batch []forward.Received) (int, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.next == len(in.reading.list) {
		in.reading, in.waiting, in.next = in.waiting, trains{in.reading.list[:0], in.reading.mem[:0]}, 0
	}
	n := 0
	for bytes := 0; n < min(len(batch), maxBatch) && bytes < cacheBudget && in.next < len(in.reading.list); n++ {
		batch[n] = in.reading.list[in.next]
		bytes += len(batch[n].Data)
		in.next++
	}
	if in.readable && in.next == len(in.reading.list) && len(in.waiting.list) == 0 {
		var count [8]byte
		_, err := unix.Read(in.fd, count[:])
		in.readable = err != nil
	}
	if n == 0 {
		return 0, unix.EAGAIN
	}
	return n, nil
}

// Buffer returns nil, because a train shares its memory with others. A caller that keeps one has to copy it.
func (*Inbox) Buffer(int) *[]byte { return nil }
