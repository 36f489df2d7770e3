//test:norace

package fq

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
)

const (
	large, small = 60_000, 100
	ms           = int64(time.Millisecond)
)

// served is a packet as its lane got it.
type served struct {
	flow, seq, bytes int
	congested        bool
}

// bed is a Scheduler whose flows are source ports.
type bed struct {
	Scheduler
	now  int64
	seq  map[int]int
	got  []served
	data []byte
}

func newBed() *bed { return &bed{seq: map[int]int{}, data: make([]byte, BufferLen)} }

func (b *bed) lane(c *Class) *Lane {
	return &Lane{Class: c, Forward: func(batch []*Packet) {
		for _, p := range batch {
			r := &p.Datagram
			b.got = append(b.got, served{int(r.Port), int(binary.BigEndian.Uint32(r.Data)), len(r.Data), r.Congested})
		}
	}}
}

func (b *bed) add(l *Lane, flow, size, n int) {
	for range n {
		binary.BigEndian.PutUint32(b.data, uint32(b.seq[flow]))
		b.seq[flow]++
		r := forward.Received{From: netip.MustParseAddr("192.0.2.1"), Port: uint16(flow), Data: b.data[:size], Stride: 1500}
		b.PushDatagram(l, &r, &b.data, b.now)
	}
}

// round is a round of a worker. It returns what was served.
func (b *bed) round() []served {
	b.got = nil
	b.ServeSparse(b.now)
	b.ServeBulk(b.now)
	return b.got
}

func TestSparseFlowsGoFirst(t *testing.T) {
	b := newBed()
	shared, other := b.lane(new(Class)), b.lane(new(Class))
	for i := range 500 { // the flow must stay sparse after more than a Quantum
		b.add(shared, 1, large, 2)
		b.add(other, 2, large, 1)
		b.add(shared, 3, small, 1)
		if got := b.round(); len(got) != 2 || got[0].flow != 3 {
			t.Fatalf("round %d served %v, want flow 3 and one large packet", i, got)
		}
		b.round()
	}
}

func TestTurnHasOneLargePacket(t *testing.T) {
	for _, size := range []int{Quantum * 3 / 4, large} {
		b := newBed()
		b.add(b.lane(new(Class)), 1, size, 3)
		if got := b.round(); len(got) != 1 {
			t.Errorf("a round served %d packets of %d bytes, want 1", len(got), size)
		}
	}
}

// Classes get equal shares however many flows they have, and so do the flows of a class. Sparse flows starve nobody.
func TestShares(t *testing.T) {
	b := newBed()
	one, three, swarm := b.lane(new(Class)), b.lane(new(Class)), b.lane(new(Class))
	cost, next := map[int]float64{}, 1000
	b.add(one, 1, large, 3)
	b.add(three, 2, large, 3)
	b.add(three, 3, 20_000, 9)
	b.add(three, 4, small, 200)
	for range 3000 {
		for swarm.held < 100*bufferSizes[0] {
			b.add(swarm, next, small, 1)
			next = 1000 + (next+1)%50_000
		}
		for _, p := range b.round() {
			cost[min(p.flow, 1000)] += float64(p.bytes + packetCost)
			if l := map[int]*Lane{1: one, 2: three, 3: three, 4: three}[p.flow]; l != nil {
				b.add(l, p.flow, p.bytes, 1)
			}
		}
	}
	for _, flow := range []int{2, 3, 4} {
		if share := cost[flow] / cost[1]; share < 0.3 || share > 0.37 {
			t.Errorf("flow %d got %.2f of the share of a class, want a third", flow, share)
		}
	}
	if share := cost[1000] / cost[1]; share < 0.9 || share > 2.1 { // a class has two bands
		t.Errorf("a swarm of sparse flows got %.2f of the share of a class, want 1 to 2", share)
	}
}

func TestEveryPacketComesOnceAndInOrder(t *testing.T) {
	for seed := range uint64(30) {
		b, random := newBed(), rand.New(rand.NewPCG(seed, 0))
		classes := []*Class{new(Class), new(Class)}
		lanes := []*Lane{b.lane(classes[0]), b.lane(classes[0]), b.lane(classes[1])}
		for range 500 {
			flow := random.IntN(12)
			switch l := lanes[flow%3]; random.IntN(5) {
			case 0:
				b.ServeSparse(0)
			case 1:
				b.ServeBulk(0)
			default:
				if b.HasRoom(l) {
					b.add(l, flow, []int{4, small, 1793, smallPacket, smallPacket + 1, 65535}[random.IntN(6)], 1+random.IntN(3))
				}
			}
		}
		b.Flush(0)
		next := map[int]int{}
		for _, p := range b.got {
			if p.seq != next[p.flow] {
				t.Fatalf("seed %d: flow %d got packet %d, want %d", seed, p.flow, p.seq, next[p.flow])
			}
			next[p.flow]++
		}
		for flow, n := range b.seq {
			if next[flow] != n || !lanes[flow%3].Empty() {
				t.Fatalf("seed %d: flow %d got %d of %d packets", seed, flow, next[flow], n)
			}
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	b, class := newBed(), new(Class)
	for flow := range 10 {
		l := b.lane(class)
		for b.HasRoom(l) {
			b.add(l, flow, large, 1)
		}
		if l.held > laneLimit+BufferLen || b.held > totalLimit+BufferLen || flow < 2 && l.Empty() {
			t.Fatalf("lane %d holds %d bytes, and all hold %d", flow, l.held, b.held)
		}
	}
}

// flowFor runs a flow with a constant backlog, of which one packet is served every 100 us. It returns the times of the signals.
func (b *bed) flowFor(l *Lane, backlog int, length int64) (signals []int64) {
	b.add(l, 1, large, backlog)
	for end := b.now + length; b.now < end; b.now += ms / 10 {
		b.add(l, 2, small, 1)
		for _, p := range b.round() {
			if p.congested && p.flow == 2 {
				return []int64{-1}
			} else if p.congested {
				signals = append(signals, b.now/ms)
			}
			if p.flow == 1 {
				b.add(l, 1, large, 1)
			}
		}
	}
	return signals
}

func TestCoDel(t *testing.T) {
	for name, c := range map[string]struct {
		backlog int
		off     bool
		want    []int64 // after the delay reaches 2 ms: 20 ms, and then 20 ms divided by the roots of 1, 2, 3
	}{
		"a short queue":    {15, false, nil},
		"a standing queue": {30, false, []int64{22, 42, 56, 67}},
		"turned off":       {30, true, nil},
	} {
		b := newBed()
		b.NoSignals = c.off
		if got := b.flowFor(b.lane(new(Class)), c.backlog, 70*ms); !slices.Equal(got, c.want) {
			t.Errorf("%s: signals at %v ms, want %v", name, got, c.want)
		}
	}
}

func TestSignalsSpareRequestsInTheSameFlow(t *testing.T) {
	b := newBed()
	l, signals := b.lane(new(Class)), 0
	for ; b.now < 200*ms; b.now += ms / 10 {
		for l.held < 30*BufferLen {
			b.add(l, 1, small, 3)
			b.add(l, 1, large, 1)
		}
		for _, p := range b.round() {
			if p.congested && p.bytes == small {
				t.Fatalf("a request was congested after %d ms", b.now/ms)
			} else if p.congested {
				signals++
			}
		}
	}
	if signals == 0 {
		t.Error("no signals")
	}
}

// A full TAP queue that a slow worker drains is a burst, however long that takes.
func TestBurstsLoseNothing(t *testing.T) {
	b := newBed()
	l := b.lane(new(Class))
	b.add(l, 1, small, 4096)
	for ; !b.Empty(); b.now += 50 * ms {
		if slices.ContainsFunc(b.round(), func(p served) bool { return p.congested }) {
			t.Fatalf("a queued packet was congested after %d ms", b.now/ms)
		}
	}
	for i := range 4096 / 63 {
		if b.Polled(); b.Bypass(int64(i)*50*ms, l, 63*1500, true) {
			t.Fatalf("batch %d was congested", i)
		}
	}
}

func TestBypassSignalsUntilTheLaneEmpties(t *testing.T) {
	for emptyEvery, want := range map[int64][]int64{400: nil, 1200: {501, 1001}} {
		var s Scheduler
		var l Lane
		var got []int64
		for now := range int64(1600) {
			if s.Polled(); s.Bypass(now*ms, &l, 2*large, now%emptyEvery != 0) {
				got = append(got, now)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("empty every %d ms: signals at %v ms, want %v", emptyEvery, got, want)
		}
	}
}

// A frame survives the next read, whether it was copied or its buffer was exchanged.
func TestFramesKeepTheirBytes(t *testing.T) {
	for _, payload := range []int{small, large} {
		for _, exchange := range []bool{false, true} {
			var s Scheduler
			var got frame.Frame
			l := &Lane{Class: new(Class), Forward: func(batch []*Packet) { got = batch[0].Frame }}
			offload, want := frametest.TCP4(frametest.Opts{Payload: payload}).Offload(1000)
			buffer, own := make([]byte, BufferLen), (*[]byte)(nil)
			if exchange {
				own = &buffer
			}
			s.PushFrame(l, &frame.Frame{Buf: buffer[:frame.Headroom+copy(buffer[frame.Headroom:], want)], Offload: offload}, own, 0)
			clear(buffer)
			if s.Flush(0); !bytes.Equal(got.Bytes(), want) || got.Offload != offload || len(buffer) != BufferLen {
				t.Errorf("payload %d, exchange %v: the frame has changed", payload, exchange)
			}
		}
	}
}

func TestNoAllocations(t *testing.T) {
	var s Scheduler
	l := &Lane{Class: new(Class), Forward: func([]*Packet) {}}
	f := frame.Frame{Buf: append(make([]byte, frame.Headroom), frametest.UDP4(frametest.Opts{}).Bytes()...)}
	buffer := make([]byte, BufferLen)
	if n := testing.AllocsPerRun(10, func() {
		s.PushFrame(l, &f, nil, 0)
		s.PushDatagram(l, &forward.Received{Data: buffer[:large]}, &buffer, 0)
		s.Flush(0)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
