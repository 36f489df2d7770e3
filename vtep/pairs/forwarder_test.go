package pairs

import (
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

var (
	here, there, third = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.3")
	near, far          = frametest.MAC(1), frametest.MAC(2) // the host itself, and a station behind there
)

// rig is a Forwarder with real maps and programs, and one network of the host. A veth stands for the TAP.
type rig struct {
	*Forwarder
	t        *testing.T
	net      *Network
	clock    atomic.Int64
	sent     Sent
	received Received
}

func newRig(t *testing.T) *rig {
	t.Helper()
	linktest.Enter(t)
	linktest.Setting(t, "net/ipv6/conf/default/disable_ipv6", "1") // the devices send nothing by themselves
	for _, name := range []string{"eth0", "blue0"} {
		linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: name + "-peer"}))
		linktest.Must(t, link.SetUp(name), link.SetUp(name+"-peer"))
		linktest.Carrier(t, name)
	}
	linktest.Must(t, link.AddAddress("eth0", netip.PrefixFrom(here, 24)))
	r, tables := &rig{t: t}, forward.NewTables()
	var err error
	r.Forwarder, err = Open(Config{Port: header.VXLANPort, Tables: tables, Now: r.clock.Load, Received: new(atomic.Uint64), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		linktest.Skip(t, "no fast path: %v", err)
	}
	n := &forward.Network{Name: "blue", VNI: 42, LocalMAC: near, FDB: fdb.NewTable(16), Neighbors: fdb.NewNeighbors(), Counters: new(forward.Counters)}
	r.net = &Network{Tables: n, Device: "blue0"}
	r.WatchTables(r.net)
	n.SetMTU(1450)
	n.SetMembers([]fdb.VTEPID{tables.AddVTEP(there, 1500), tables.AddVTEP(third, 1500)})
	n.FDB.SetStatic(far, 0)
	t.Cleanup(func() { linktest.Must(t, r.Detach(r.net), r.Close()) })
	linktest.Must(t, tables.AddNetwork(n), r.Attach(r.net, r.NewTAPID()))
	r.route(there, third)
	return r
}

// route gives the fast path routes to the first VTEPs.
func (r *rig) route(peers ...netip.Addr) {
	var ways []*fastpath.Way
	for _, p := range peers {
		ways = append(ways, &fastpath.Way{Device: linktest.Device(r.t, "eth0").Attrs().Index, Local: here, Peer: p, TTL: 64, Sources: []uint16{50000}})
	}
	for _, err := range r.SetRoutes([]netip.Addr{here}, ways) {
		linktest.Must(r.t, err)
	}
}

func packet(src, dst addr.MAC, from uint16) []byte {
	return frametest.Ethernet(dst, src).IPv4(frametest.IP4(from), frametest.IP4(9)).UDP(1000, 2000).Payload(58).Bytes()
}

// left and arrived report a packet as a worker does.
func (r *rig) left(b []byte) {
	r.Left(&r.sent, r.net.tapID, []frame.Frame{{Buf: append(make([]byte, frame.Headroom), b...)}})
}

func (r *rig) arrived(from netip.Addr, b []byte) {
	r.Arrived(&r.received, here, []forward.Received{{From: from, Port: 50000, Data: append([]byte{8, 0, 0, 0, 0, 0, 42, 0}, b...)}})
}

// admitAll decides on the nominees, and returns how many there were.
func (r *rig) admitAll(now time.Time) (count int) {
	for ; len(r.nominated) > 0; count++ {
		r.admit(new(<-r.nominated), now)
	}
	return count
}

// both admits the two directions between near and far.
func (r *rig) both(now time.Time) {
	r.t.Helper()
	r.transmit(packet(near, far, 1)) // closes the ordering gate, which left opens
	r.left(packet(near, far, 1))
	r.arrived(there, packet(far, near, 2))
	r.admitAll(now)
	r.wantPairs(2)
}

func (r *rig) wantPairs(want int) {
	r.t.Helper()
	if got := r.net.Pairs(); got != want {
		r.t.Fatalf("%d pairs, want %d", got, want)
	}
}

// transmit has the kernel send a frame to the TAP.
func (r *rig) transmit(b []byte) {
	r.t.Helper()
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	linktest.Must(r.t, err)
	defer unix.Close(fd)
	const ipv4 = 0x0008 // in network byte order
	linktest.Must(r.t, unix.Sendto(fd, b, 0, &unix.SockaddrLinklayer{Protocol: ipv4, Ifindex: linktest.Device(r.t, "blue0").Attrs().Index}))
}

// A flow is nominated once a second. Nominees beyond the queue are dropped, so a worker never waits.
func TestNomination(t *testing.T) {
	r := newRig(t)
	for range 2 {
		for range 3 {
			r.left(packet(near, far, 1))
			r.arrived(there, packet(far, near, 2))
			r.left(frametest.ARPRequest(near, frametest.IP4(1), frametest.IP4(2)).Bytes())
		}
		if got := r.admitAll(time.Now()); got != 2 {
			t.Errorf("%d nominees in one second, want 2", got)
		}
		r.wantPairs(2)
		r.clock.Add(int64(time.Second))
	}
	for i := range 2 * nominees {
		r.left(packet(near, far, uint16(100+i)))
	}
	if got := r.admitAll(time.Now()); got != nominees {
		t.Errorf("%d nominees waited, want %d", got, nominees)
	}
}

// What keeps a pair from being admitted also removes it.
func TestDecisions(t *testing.T) {
	for name, c := range map[string]struct {
		change        func(r *rig)
		leave, arrive int
	}{
		"nothing":             {func(*rig) {}, 1, 1},
		"isolated":            {func(r *rig) { r.net.Tables.Isolate = true; r.Changed() }, 0, 0},
		"station elsewhere":   {func(r *rig) { r.net.Tables.FDB.SetStatic(far, 1) }, 1, 0},
		"station local":       {func(r *rig) { r.net.Tables.FDB.SetStatic(far, fdb.Local) }, 0, 0},
		"peer is no member":   {func(r *rig) { r.net.Tables.SetMembers(nil) }, 1, 0},
		"peer has no route":   {func(r *rig) { r.route() }, 0, 0},
		"TAP is down":         {func(r *rig) { r.net.Down.Store(true); r.Changed() }, 1, 0},
		"not for the host":    {func(r *rig) { r.net.Tables.LocalMAC = frametest.MAC(7); r.Changed() }, 1, 0},
		"network is detached": {func(r *rig) { linktest.Must(r.t, r.Detach(r.net)) }, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.both(time.Now())
			c.change(r)
			r.CatchUp()
			for _, when := range []string{"after the change", "after another nomination"} {
				if len(r.leave) != c.leave || len(r.arrive) != c.arrive || r.net.Pairs() != c.leave+c.arrive {
					t.Errorf("%s: %d pairs leave and %d arrive, want %d and %d", when, len(r.leave), len(r.arrive), c.leave, c.arrive)
				}
				r.clock.Add(int64(time.Second))
				r.left(packet(near, far, 1))
				r.arrived(there, packet(far, near, 2))
				r.admitAll(time.Now())
			}
		})
	}
}

// The kernel forwards what fits the path, and follows a new path MTU at once.
func TestEntriesFollowThePath(t *testing.T) {
	r := newRig(t)
	r.both(time.Now())
	large := frametest.Ethernet(far, near).IPv4(frametest.IP4(1), frametest.IP4(9)).UDP(1000, 2000).Payload(1400).Bytes()
	for _, step := range []string{"on a wide path", "on a narrow path"} {
		r.transmit(large)
		r.Count()
		if frames, bytes := r.net.Out.Frames.Load(), r.net.Tables.Counters.UnderlayOut.Bytes.Load(); frames != 1 || int(bytes) != len(large) {
			t.Errorf("%s: %d frames of %d bytes so far, want the first one", step, frames, bytes)
		}
		r.cfg.Tables.SetPath(0, 1400)
		r.CatchUp()
	}
}

func TestMovedStation(t *testing.T) {
	r := newRig(t)
	r.both(time.Now())
	r.net.Tables.FDB.SetStatic(far, 1)
	r.Moved(forward.Station{MAC: frametest.MAC(7)})
	r.wantPairs(2)
	r.Moved(forward.Station{MAC: far})
	r.wantPairs(1)
	for _, e := range r.leave {
		if e.decision.way.Peer != third {
			t.Errorf("packets go to %v", e.decision.way.Peer)
		}
	}
}

func TestIdlePairsExpire(t *testing.T) {
	r, start := newRig(t), time.Now()
	r.both(start)
	r.transmit(packet(near, far, 1))
	r.sweep(start.Add(pairIdle - time.Second))
	r.wantPairs(2)
	r.sweep(start.Add(pairIdle))
	r.wantPairs(1) // the one that had a packet
	r.sweep(start.Add(2 * pairIdle))
	r.wantPairs(0)
	r.transmit(packet(near, far, 1))
	r.sweep(start.Add(2 * pairIdle))
	if r.any() || len(r.macs) != 0 || r.net.Out.Frames.Load() != 1 {
		t.Errorf("left: %v, %v; %d frames were forwarded", r.freed, r.macs, r.net.Out.Frames.Load())
	}
}

// A full table admits no more. Expired pairs give their room back, however often the table was full.
func TestLimit(t *testing.T) {
	const limit = 16384
	r, now := newRig(t), time.Now()
	key, _, _ := r.table.Leaving(r.net.tapID, packet(near, far, 1))
	for range 3 {
		for i := range 2*limit + 1 {
			key.From[2], key.From[3] = byte(i>>8), byte(i)
			r.admit(&nominee{leave: key}, now)
		}
		r.wantPairs(limit)
		r.clock.Add(int64(time.Second))
		r.arrived(there, packet(far, near, 2))
		r.admitAll(now)
		r.wantPairs(limit + 1) // each direction has its own limit
		now = now.Add(pairIdle)
		r.sweep(now)
		r.sweep(now) // frees the counters
		r.wantPairs(0)
	}
}

func TestRun(t *testing.T) {
	r := newRig(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx, func(bool) {}) }()
	defer func() { cancel(); <-done }()
	r.left(packet(near, far, 1))
	linktest.Await(t, "an entry", func() bool { return r.net.Pairs() == 1 })
	r.net.Tables.FDB.SetStatic(far, fdb.Local)
	linktest.Await(t, "its removal", func() bool { return r.net.Pairs() == 0 })
}
