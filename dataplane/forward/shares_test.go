package forward

import (
	"fmt"
	"sync"
	"testing"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

// newWorkers returns two workers of one network, with counters that have so many shares. Each call of a worker forwards one
// datagram in each direction at that time.
func newWorkers(t testing.TB, shares int) (workers [2]func(now int64), tables *Tables, n *Network) {
	tables = NewTablesFor(shares)
	n = &Network{VNI: testVNI, TAP: full, FDB: fdb.NewTable(10), Neighbors: fdb.NewNeighbors(), Counters: NewCounters(shares)}
	peer := tables.AddVTEP(peerB, 1500)
	n.SetMembers([]fdb.VTEPID{peer})
	n.FDB.SetStatic(frametest.MAC(2), peer)
	if err := tables.AddNetwork(n); err != nil {
		t.Fatal(err)
	}
	for i := range workers {
		opt := Options{Worker: i, Port: header.VXLANPort, Buckets: 16, MaxSegments: 63, Arena: NewArena()}
		egress, ingress := NewEgress(tables, n, NewSamples(1), opt), NewIngress(tables, new(Drops), NewSamples(1), opt)
		b := frametest.UDP4(frametest.Opts{Payload: 18}).Bytes()
		leaving, arriving := []frame.Frame{plain(b)}, []Received{train(peerB, encap(testVNI, b))}
		workers[i] = func(now int64) {
			egress.Process(leaving, now)
			egress.Report(&egress.Sends[0], 1, len(b), NotDropped)
			ingress.Process(arriving, now)
			ingress.Report(n, &ingress.Deliveries[0].Items[0], NotDropped)
		}
	}
	return workers, tables, n
}

// The totals include every worker, also one that has no share.
func TestSharesAddUp(t *testing.T) {
	for shares := range 3 {
		workers, tables, n := newWorkers(t, shares)
		workers[0](1)
		workers[0](2)
		workers[1](3)
		totals, peer := n.Counters.Totals(), tables.VTEP(0)
		for i, c := range []*Traffic{&totals.TAPIn, &totals.TAPOut, &totals.UnderlayIn, &totals.UnderlayOut} {
			if c.Frames.Load() != 3 || c.Bytes.Load() != 3*60 {
				t.Errorf("%d shares: counter %d has %d frames and %d bytes", shares, i, c.Frames.Load(), c.Bytes.Load())
			}
		}
		if peer.Sent() != 3 || peer.SentBytes() != 3*60 || peer.Heard() != 3 {
			t.Errorf("%d shares: sent %d frames and %d bytes, heard at %d", shares, peer.Sent(), peer.SentBytes(), peer.Heard())
		}
	}
}

// BenchmarkWorkers gives each worker b.N datagrams in each direction. Independent workers take as long as one alone.
func BenchmarkWorkers(b *testing.B) {
	for _, c := range []struct{ running, shares int }{{1, 2}, {2, 2}, {2, 0}} {
		b.Run(fmt.Sprintf("workers=%d/shares=%d", c.running, c.shares), func(b *testing.B) {
			workers, _, _ := newWorkers(b, c.shares)
			b.ResetTimer()
			var running sync.WaitGroup
			for _, work := range workers[:c.running] {
				running.Go(func() {
					for i := range b.N {
						work(int64(i))
					}
				})
			}
			running.Wait()
		})
	}
}
