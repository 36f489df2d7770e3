package vtep

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/vtep/internal/fq"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// Connections are the TLS connections between the nodes of a cluster and its hubs. They carry the datagrams that UDP does not. A node is
// its Node.ID.
type Connections interface {
	// Send copies a message of up to 65535 bytes for a node, and does not block. It returns forward.NotDropped, or a reason such as
	// forward.TLSQueueFull and forward.TLSNoConnection.
	Send(node uint64, message []byte) forward.DropReason
	// Receive sets the function that gets the messages of other nodes. The connection must have authenticated the node. Several goroutines
	// may call the function, which does not block or retain the message.
	Receive(func(node uint64, message []byte))
}

// inboxes passes the messages from Connections to the workers, which treat them as datagrams from a socket.
type inboxes struct {
	byWorker []*underlay.Inbox
	nameOf   func(node uint64) netip.Addr
	counters *counters
}

// open gives each worker an inbox, and starts to receive from c, unless that is nil.
// The caller calls close when the workers have ended, also after an error.
func (b *inboxes) open(c Connections, workers []*worker) error {
	if c == nil {
		return nil
	}
	for _, w := range workers {
		inbox, err := underlay.NewInbox()
		if err != nil {
			return fmt.Errorf("opening the queue for frames from TLS connections: %w", err)
		}
		b.byWorker = append(b.byWorker, inbox)
		w.do(func() error { return w.add(w.newReader(netip.Addr{}, inbox, new(fq.Class))) })
	}
	c.Receive(b.put)
	return nil
}

func (b *inboxes) close() (err error) {
	for _, inbox := range b.byWorker {
		err = errors.Join(err, inbox.Close())
	}
	return err
}

// put queues a message. One worker gets all those of a node, so they stay in order.
func (b *inboxes) put(node uint64, message []byte) {
	from := b.nameOf(node)
	train, ok := underlay.ParseMessage(message)
	train.From = from
	switch {
	case !ok:
		b.drop(forward.VXLANBadTrain, 1, from, message)
	case !b.byWorker[node%uint64(len(b.byWorker))].Put(train):
		b.drop(forward.TLSQueueFull, gso.Segments(len(train.Data), train.Stride), from, train.Data)
	}
}

func (b *inboxes) drop(reason forward.DropReason, datagrams int, from netip.Addr, data []byte) {
	now := b.counters.clock.now()
	b.counters.drops.Add(reason, datagrams, now)
	b.counters.samples.Add(forward.Sample{Time: now, Reason: reason, Outer: true, Peer: from}, data)
}
