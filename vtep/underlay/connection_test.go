package underlay

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
)

func newTestInbox(t *testing.T) *Inbox {
	inbox, err := NewInbox()
	must(t, err)
	t.Cleanup(func() { must(t, inbox.Close()) })
	return inbox
}

// drain returns the datagrams of an Inbox. It reads only while the descriptor is readable, as a worker does.
func drain(t *testing.T, inbox *Inbox) (datagrams [][]byte) {
	batch := make([]forward.Received, 3)
	for {
		if ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(inbox.FD()), Events: unix.POLLIN}}, 0); ready == 0 {
			return datagrams
		}
		n, err := inbox.Receive(batch)
		must(t, err)
		for _, train := range batch[:n] {
			datagrams = slices.AppendSeq(datagrams, slices.Chunk(slices.Clone(train.Data), train.Stride))
		}
	}
}

func TestDatagramsPassAConnection(t *testing.T) {
	const room = 1040
	for _, node := range []netip.Addr{{}, netip.MustParseAddr("100::7")} {
		inbox := newTestInbox(t)
		dest := NewConnectedDestination(func(message []byte) forward.DropReason {
			train, ok := ParseMessage(message)
			if !ok || len(train.Data) > maxTrain || !inbox.Put(train) {
				t.Errorf("a message of %d bytes is refused", len(message))
			}
			return forward.NotDropped
		})
		dest.Wrap(node, room)
		var x traffic
		x.add(0, 0, 0, 1, 100)
		x.add(0, 0, 0, 3, room+1)
		x.train(0, 0, 62, room)
		x.add(0, 0, 0, 2, 2500)
		x.send(NewSender(), []Destination{dest}).want(t, map[forward.DropReason]int{forward.NotDropped: len(x.sent)})

		var whole []string
		var partial []byte
		for _, d := range drain(t, inbox) {
			if node.IsValid() {
				if !header.IsRelay(d) || header.Relay(d).Node() != node {
					t.Fatalf("a datagram begins with % x", d[:header.RelayLen])
				}
				d = d[header.RelayLen:]
			}
			switch p := header.Piece(d); {
			case len(d) > room || header.IsPiece(d) && !p.Valid():
				t.Fatalf("a datagram of %d bytes begins with % x", len(d), d[:header.PieceLen])
			case !header.IsPiece(d):
				whole = append(whole, string(d))
			case p.Index() < p.Count()-1:
				partial = append(partial, d[header.PieceLen:]...)
			default:
				whole, partial = append(whole, string(partial)+string(d[header.PieceLen:])), nil
			}
		}
		if !slices.Equal(whole, x.sent) {
			t.Errorf("for %v, other datagrams than were sent, or in another order", node)
		}
	}
}

func TestDropsOfAConnectionAreReported(t *testing.T) {
	var x traffic
	x.train(0, 0, 40, 1400)
	dest := NewConnectedDestination(func([]byte) forward.DropReason { return forward.TLSQueueFull })
	x.send(NewSender(), []Destination{dest}).want(t, map[forward.DropReason]int{forward.TLSQueueFull: 40})
}

func TestInboxIsBounded(t *testing.T) {
	for size, want := range map[int]int{10: inboxTrains, 1 << 14: inboxBytes >> 14} {
		inbox := newTestInbox(t)
		for range 2 { // it has room again after it was read
			taken := 0
			for taken <= want && inbox.Put(forward.Received{Data: bytes.Repeat([]byte{byte(taken)}, size), Stride: size}) {
				taken++
			}
			got := drain(t, inbox)
			if taken != want || len(got) != want {
				t.Fatalf("it took %d trains of %d bytes and returned %d, want %d", taken, size, len(got), want)
			}
			for i, d := range got {
				if d[0] != byte(i) {
					t.Fatalf("train %d has the bytes of train %d", i, d[0])
				}
			}
		}
	}
}

func FuzzParseMessage(f *testing.F) {
	f.Add([]byte{0, 8, 0, 0, 1})
	f.Add([]byte{0, 0, 0, 0, 1})
	f.Add([]byte{0, 8, 0, 1, 1})
	f.Fuzz(func(t *testing.T, message []byte) {
		train, ok := ParseMessage(message)
		if !ok {
			return
		}
		again := append(appendTrainHeader(nil, train.Stride, train.TOS), train.Data...)
		if train.Stride == 0 || len(train.Data) == 0 || !bytes.Equal(again, message) {
			t.Errorf("% x is %+v", message, train)
		}
	})
}
