package tunnel

import (
	"bytes"
	"errors"
	"testing"
	"time"
)

type datagram struct {
	from    uint64
	payload []byte
}

func (n *node) receive(from uint64, payload []byte) {
	select {
	case n.datagrams <- datagram{from, bytes.Clone(payload)}:
	default:
	}
}

func TestDatagramsGoOneHop(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a, b := c.start(10), c.start(11)
	c.until("the sessions", func() bool { return a.Connected() && b.Connected() })
	for _, size := range []int{0, 1, 1500, maxDatagram} {
		payload := bytes.Repeat([]byte{byte(size)}, size)
		for from, to := range map[*node]*node{a: hubs[0], hubs[0]: a} {
			must(t, from.SendDatagram(numberOf(to.self), payload))
			select {
			case got := <-to.datagrams:
				if got.from != numberOf(from.self) || !bytes.Equal(got.payload, payload) {
					t.Errorf("%d bytes from %v arrive as %d bytes from %x", size, from.self, len(got.payload), got.from)
				}
			case <-time.After(limit):
				t.Fatalf("%d bytes from %v are lost", size, from.self)
			}
		}
	}
	if err := a.SendDatagram(numberOf(b.self), nil); !errors.Is(err, ErrNoConnection) {
		t.Errorf("a datagram to a node that is no hub: %v", err)
	}
}

// The hub does not read the datagrams, so their window and their queue fill.
func TestDatagramsDoNotStarveCalls(t *testing.T) {
	c, hubs := newCluster(t, 1)
	stuck := make(chan struct{})
	defer close(stuck)
	hubs[0].cfg.Receive = func(uint64, []byte) { <-stuck }
	a := c.start(10)
	c.until("the session", a.Connected)
	accepted, payload := 0, make([]byte, 1500)
	c.until("a full queue behind a full window", func() bool {
		for a.SendDatagram(1, payload) == nil {
			accepted += len(payload)
		}
		return accepted > window
	})
	c.until("a call", func() bool { return calls(a, hubs[0]) })
	for a.SendDatagram(1, payload) == nil {
		accepted += len(payload)
	}
	if most := window + 2*maxDatagram + 2*(maxQueue+len(payload)); accepted > most {
		t.Errorf("%d bytes wait, want at most %d", accepted, most)
	}
}

func TestTheQueueFollowsTheLine(t *testing.T) {
	for bytesPerSecond, want := range map[int]int{32_000: minQueue, 1_250_000: 125_000, 125_000_000: maxQueue} {
		limit := initialQueue
		for range 10 {
			limit = nextLimit(limit, limit, time.Duration(limit)*time.Second/time.Duration(bytesPerSecond))
		}
		if limit < want*9/10 || limit > 2*want {
			t.Errorf("at %d bytes a second the queue has %d bytes, want about %d", bytesPerSecond, limit, want)
		}
	}
}
