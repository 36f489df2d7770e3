package scene

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
)

// Traffic that passes ends its check at once. These only bound the wait for traffic that does not.
const (
	tries   = 3
	tryWait = time.Second // longer than the kernel's interval between ARP requests, in sum
	stall   = 3 * time.Second
)

// flow is traffic with its ends resolved.
type flow struct {
	lesson.Traffic
	from, to *testbed.Namespace
}

func (s *Scene) traffic(ctx context.Context, t lesson.Traffic, fails bool, send func(context.Context, flow) Result) (Result, error) {
	from, _, errFrom := s.Lab.Place(t.From)
	to, _, errTo := s.Lab.Place(t.To)
	if err := errors.Join(errFrom, errTo); err != nil {
		return Result{}, err
	}
	for _, n := range s.Lab.Scenario().Networks {
		for _, endpoint := range s.Lab.Stations(n.Name) {
			if endpoint.Name() == t.To && !t.Address.IsValid() {
				t.Address = endpoint.Addrs[0]
			}
		}
	}
	r := send(ctx, flow{t, from, to})
	switch {
	case !has(to, t.Address): // an answer from any other place does not count
		r.OK, r.Saw = false, fmt.Sprintf("that %s does not have the address %v", t.To, t.Address)
	case has(from, t.Address):
		r.OK, r.Saw = false, fmt.Sprintf("that %s has the address %v itself", t.From, t.Address)
	case fails:
		r.OK = !r.OK
	}
	if fails {
		r.Expected = "that this fails: " + r.Expected
	}
	return r, nil
}

// has reports whether an address is configured in a namespace.
func has(ns *testbed.Namespace, a netip.Addr) bool {
	var all []net.Addr
	_ = ns.Do(func() (err error) { all, err = net.InterfaceAddrs(); return err }) // then it has none
	return slices.ContainsFunc(all, func(own net.Addr) bool { return own.(*net.IPNet).IP.Equal(a.AsSlice()) })
}

// payload is what fits into a packet of the flow's size, behind the IP header and 8 bytes of ICMP or UDP.
func (f flow) payload() int {
	if f.Address.Is4() {
		return f.Size - 28
	}
	return f.Size - 48
}

func ping(ctx context.Context, f flow) Result {
	r := Result{Expected: fmt.Sprintf("a reply when %s pings %v", f.From, f.Address), Saw: "no reply"}
	if f.Size != 84 {
		r.Expected += fmt.Sprintf(" with a packet of %d bytes", f.Size)
	}
	if f.DF {
		r.Expected += ", not fragmented"
	}
	for range tries {
		got, err := load.Ping(ctx, load.PingConfig{From: f.from, To: f.Address, Size: f.payload(), DontFragment: f.DF, Timeout: tryWait})
		switch {
		case errors.Is(err, syscall.EMSGSIZE):
			r.Saw = fmt.Sprintf("that %s does not send it, because its own MTU is lower", f.From)
			return r
		case err != nil:
			r.Saw = refused(f, err)
			return r
		case got.Received > 0:
			r.OK, r.Saw = true, "a reply"
			return r
		}
	}
	return r
}

func tcp(ctx context.Context, f flow) Result {
	r := Result{Expected: fmt.Sprintf("%d bytes of TCP each way between %s and %s (%v)", f.Bytes, f.From, f.To, f.Address)}
	// One direction after the other: the acknowledgements of a working one must not queue behind a stalled one.
	for _, direction := range []load.Direction{load.Forward, load.Reverse} {
		got, err := load.TCP(ctx, load.TCPConfig{
			From:       f.from,
			To:         f.to,
			Address:    f.Address,
			Direction:  direction,
			Bytes:      f.Bytes,
			Verify:     true,
			Translated: true,
			Stall:      stall,
		})
		receiver := []string{f.To, f.From}[direction]
		var timeout net.Error
		switch {
		case err == nil:
			continue
		case errors.Is(err, load.ErrStalled):
			r.Saw = fmt.Sprintf("a connection, %d bytes at %s, and then nothing for %v",
				got.Forward.Bytes+got.Reverse.Bytes, receiver, stall)
		case errors.Is(err, load.ErrMismatch):
			r.Saw = "damaged data at " + receiver
		case errors.As(err, &timeout) && timeout.Timeout():
			r.Saw = fmt.Sprintf("no connection within %v", stall)
		default:
			r.Saw = refused(f, err)
		}
		return r
	}
	r.OK, r.Saw = true, "every byte arrive"
	return r
}

func udp(ctx context.Context, f flow) Result {
	r := Result{
		Expected: fmt.Sprintf("that a UDP packet of %d bytes from %s reaches %s (%v)", f.Size, f.From, f.To, f.Address),
		Saw:      "none arrive",
	}
	for range tries {
		got, err := load.UDP(ctx, load.UDPConfig{
			From: f.from, To: f.to, Address: f.Address, Size: f.payload(), Count: 3, Rate: 100, Drain: tryWait,
		})
		if got.Received > 0 {
			r.OK, r.Saw = true, "it arrive"
			break
		}
		if err != nil {
			r.Saw = refused(f, err)
		}
	}
	return r
}

// refused gives the error that the student's own tools would print.
func refused(f flow, err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	return fmt.Sprintf("the error %q on %s", err, f.From)
}
