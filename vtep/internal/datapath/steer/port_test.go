package steer

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

const testReceivers = 4

var (
	here4, other4 = netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.0.0.2")
	here6         = netip.MustParseAddr("2001:db8::1")
	quiet         = slog.New(slog.DiscardHandler)
)

func enter(t *testing.T) {
	t.Helper()
	linktest.Enter(t)
	linktest.Must(t, link.AddAddress("lo", netip.PrefixFrom(here6, 128)))
	linktest.Await(t, "local route", func() bool { _, err := link.RouteTo(here6); return err == nil })
}

func config(local netip.Addr) underlay.Config {
	return underlay.Config{
		Local: local, Port: header.VXLANPort, TTL: 64, Checksum: true, GRO: true, Receivers: testReceivers, Sources: 2, SealedSources: 2, Log: quiet,
	}
}

func newPort(t *testing.T) *Port {
	t.Helper()
	p, err := New(header.VXLANPort, testReceivers, health.New(quiet))
	linktest.Must(t, err)
	t.Cleanup(func() { p.Close() })
	return p
}

func open(t *testing.T, p *Port, c underlay.Config) *underlay.Endpoint {
	t.Helper()
	e, err := p.Open(c)
	linktest.Must(t, err)
	t.Cleanup(func() { e.Close() })
	return e
}

func send(t *testing.T, from *net.UDPConn, to netip.Addr, port uint16, text string) {
	t.Helper()
	_, err := from.WriteToUDPAddrPort([]byte(text), netip.AddrPortFrom(to, port))
	linktest.Must(t, err)
}

// next waits for a datagram, and returns it with the index of its receiver.
func next(t *testing.T, e *underlay.Endpoint) (text string, receiver int) {
	t.Helper()
	linktest.Await(t, "datagram", func() bool {
		batch := make([]forward.Received, 1)
		for i, r := range e.Receivers {
			if n, _ := r.Receive(batch); n > 0 {
				text, receiver = string(batch[0].Data), i
				return true
			}
		}
		return false
	})
	return text, receiver
}

func portOf(t *testing.T, fd int) uint16 {
	t.Helper()
	a, err := unix.Getsockname(fd)
	linktest.Must(t, err)
	if a, is := a.(*unix.SockaddrInet4); is {
		return uint16(a.Port)
	}
	return uint16(a.(*unix.SockaddrInet6).Port)
}

// A source keeps its receiver, all receivers with GRO are used, and none accepts a datagram for its own port.
func TestReceivers(t *testing.T) {
	enter(t)
	p := newPort(t)
	for _, local := range []netip.Addr{here4, here6, other4} {
		e, used := open(t, p, config(local)), map[int]bool{}
		for _, r := range e.Receivers {
			send(t, linktest.UDP(t, netip.AddrPortFrom(local, 0)), local, portOf(t, r.FD()), "private")
		}
		linktest.Await(t, "drops by the filter", func() bool { return e.Overflow() == testReceivers+1 })
		for port := range uint16(40) {
			from := linktest.UDP(t, netip.AddrPortFrom(local, 20000+port))
			send(t, from, local, header.VXLANPort, "a")
			a, first := next(t, e)
			send(t, from, local, header.VXLANPort, "b")
			if b, second := next(t, e); a+b != "ab" || first != second {
				t.Fatalf("receiver %d of %v got %q, and receiver %d %q", first, local, a, second, b)
			}
			used[first] = true
		}
		if len(used) != testReceivers || used[testReceivers] {
			t.Errorf("%v: the receivers %v got datagrams", local, used)
		}
	}
}

// Two daemons may use the port on different addresses, but not on the same one. Close frees the port at once.
func TestTwoDaemons(t *testing.T) {
	enter(t)
	first, second := open(t, newPort(t), config(here4)), open(t, newPort(t), config(other4))
	from := linktest.UDP(t, netip.AddrPortFrom(here4, 0))
	for _, e := range []*underlay.Endpoint{first, second} {
		send(t, from, e.Local, header.VXLANPort, e.Local.String())
		if got, _ := next(t, e); got != e.Local.String() {
			t.Errorf("%v got %q", e.Local, got)
		}
	}
	_, err := newPort(t).Open(config(here4))
	if !errors.As(err, new(*TakenError)) || !strings.Contains(err.Error(), fmt.Sprintf("(process %d)", os.Getpid())) {
		t.Errorf("Open on the same address: %v", err)
	}
	if _, err := Bind(config(here4), "it is off"); !errors.Is(err, unix.EADDRINUSE) || !strings.Contains(err.Error(), "taken by overlayd") {
		t.Errorf("Bind on the same address: %v", err)
	}
	linktest.Must(t, first.Close(), second.Close())
	linktest.UDP(t, netip.AddrPortFrom(here4, header.VXLANPort))
}

// The holder of a killed process goes some time after its last descriptor.
func TestBindWaitsForDyingHolder(t *testing.T) {
	enter(t)
	h, err := openHolder(netip.AddrPortFrom(here4, header.VXLANPort), nil)
	linktest.Must(t, err)
	linktest.Must(t, unix.Close(h.claim), unix.Close(h.namespace))
	begin := time.Now()
	if e, err := Bind(config(here4), "it is off"); err == nil {
		linktest.Must(t, e.Close())
	} else if time.Since(begin) < lingerTime { // a busy kernel may take longer
		t.Error(err)
	}
}

func TestSharesSocketThatTakesZeroChecksums(t *testing.T) {
	enter(t)
	d := &netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Name: "vx0"}, VxlanId: 7, Port: int(header.VXLANPort), SrcAddr: here6.AsSlice(), UDP6ZeroCSumRx: true}
	linktest.Must(t, netlink.LinkAdd(d), netlink.LinkSetUp(d))
	p := newPort(t)
	if open(t, p, config(here6)); !p.FindOthers() {
		t.Error("the port does not count as shared")
	}
}

// With a store, datagrams wait for the next process at the same receiver. That process may also change between Open and Bind.
func TestRestart(t *testing.T) {
	enter(t)
	m, c := fdstoretest.New(t), config(here4)
	from := linktest.UDP(t, netip.AddrPortFrom(other4, 0))
	restart := func(steered bool, run func(*underlay.Endpoint)) {
		t.Helper()
		c.Store = m.Start(100)
		p := newPort(t)
		open := p.Open
		if !steered {
			open = func(c underlay.Config) (*underlay.Endpoint, error) { return Bind(c, "it is off") }
		}
		e, err := open(c)
		linktest.Must(t, err)
		c.Store.Prune("")
		run(e)
		c.Store.Restart()
		linktest.Must(t, e.Close(), p.Close())
	}
	var receiver int
	works := func(e *underlay.Endpoint) {
		send(t, from, here4, header.VXLANPort, "now")
		_, receiver = next(t, e)
	}
	restart(true, works)
	send(t, from, here4, header.VXLANPort, "waited")
	restart(true, func(e *underlay.Endpoint) {
		before := receiver
		got, at := next(t, e)
		if works(e); got != "waited" || at != before || receiver != before {
			t.Errorf("receiver %d got %q; the source had receiver %d and has %d", at, got, before, receiver)
		}
	})
	restart(false, works)
	restart(true, works)

	c.Store = m.Start(100)
	linktest.Must(t, open(t, newPort(t), c).Close())
	if left := m.Names(); len(left) > 0 {
		t.Errorf("after a stop the store has %v", left)
	}
	linktest.UDP(t, netip.AddrPortFrom(here4, header.VXLANPort))
}

// During a takeover two programs see each packet. The second must leave alone what the first has given to a socket.
func TestAssignedPacketsAreLeftAlone(t *testing.T) {
	enter(t)
	p := newPort(t)
	e := open(t, p, config(here4))
	stations, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 12, ValueSize: 4, MaxEntries: 1})
	linktest.Must(t, err)
	defer stations.Close()
	classic, order := bpf.CheckTCX() != nil, []int{0, 1}
	if classic { // the newest filter runs first
		order = []int{1, 0}
	}
	for _, i := range order {
		port, b := []*Port{p, nil}[i], new(bpf.Program)
		b.Add(asm.Mov.Reg(bpf.Ctx, asm.R1))
		port.Divert(b, stations)
		port.Assign(b)
		b.Return([]int32{bpf.Next, bpf.Drop}[i])
		prog, err := b.Load(fmt.Sprint("process", i))
		linktest.Must(t, err)
		defer prog.Close()
		linktest.Must(t, bpf.Hook{Device: linktest.Device(t, "lo").Attrs().Index}.Attach(prog, bpf.Options{Classic: classic}))
	}
	send(t, linktest.UDP(t, netip.AddrPortFrom(other4, 0)), here4, header.VXLANPort, "assigned")
	next(t, e)
}
