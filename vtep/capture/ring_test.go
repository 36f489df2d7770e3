//go:build linux

package capture

import (
	"bytes"
	"encoding/binary"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/capture/filter"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// wire is a veth pair in a namespace of its own, and a socket that sends frames at its end "a".
type wire struct {
	t    *testing.T
	b    int // the index of the other end
	a    int
	send int
}

func newWire(t *testing.T) *wire {
	t.Helper()
	linktest.Enter(t)
	w := &wire{t: t}
	if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a"}, PeerName: "b"}); err != nil {
		t.Fatal(err)
	}
	for name, index := range map[string]*int{"a": &w.a, "b": &w.b} {
		l, err := netlink.LinkByName(name)
		if err != nil {
			t.Fatal(err)
		}
		*index = l.Attrs().Index
		if err := netlink.LinkSetUp(l); err != nil {
			t.Fatal(err)
		}
	}
	linktest.Carrier(t, "a", "b")
	var err error
	if w.send, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(w.send) })
	return w
}

// frame is one of a type that nothing else sends, with a number.
func frame(size int, number uint32) []byte {
	f := make([]byte, size)
	copy(f, []byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 0x88, 0xb5})
	binary.BigEndian.PutUint32(f[14:], number)
	return f
}

func (w *wire) write(f []byte) {
	w.t.Helper()
	if err := unix.Sendto(w.send, f, 0, &unix.SockaddrLinklayer{Ifindex: w.a}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *wire) open(index int) *Ring {
	w.t.Helper()
	f, err := filter.Parse("not ip and not ip6 and not arp")
	if err != nil {
		w.t.Fatal(err)
	}
	code, err := f.Program(100)
	if err != nil {
		w.t.Fatal(err)
	}
	r, err := Open(index, code, MinSize)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		if err := r.Close(); err != nil {
			w.t.Error(err)
		}
	})
	return r
}

// next returns the packets of the next block.
func next(t *testing.T, r *Ring) (out []Packet) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); len(out) == 0; {
		if time.Now().After(end) {
			t.Fatal("no packet came")
		}
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(r.FD()), Events: unix.POLLIN}}, 100); err != nil && err != unix.EINTR {
			t.Fatal(err)
		}
		if err := r.Read(func(all []Packet) error {
			for _, p := range all {
				p.Data = bytes.Clone(p.Data)
				out = append(out, p)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

func TestRing(t *testing.T) {
	w := newWire(t)
	ends := map[bool]*Ring{true: w.open(w.a), false: w.open(w.b)}
	long := frame(1000, 7)
	tagged := append(append(bytes.Clone(long[:12]), 0x81, 0, 0, 5), long[12:]...) // the kernel takes the tag out at b
	for _, f := range [][]byte{long, tagged} {
		begin := time.Now()
		w.write(f)
		for sent, r := range ends {
			p := next(t, r)[0]
			if p.Sent != sent || p.Length != len(f) || len(p.Data) < 100 || !bytes.HasPrefix(f, p.Data) || p.Time.Before(begin) || p.Time.After(time.Now()) {
				t.Errorf("sent %v: %+v; want %x", sent, p, f[:100])
			}
		}
	}
}

// TestMissed sends more than the ring holds: each packet is either read or counted as missed.
func TestMissed(t *testing.T) {
	w := newWire(t)
	r := w.open(w.b)
	const sent = 3 * MinSize / 200
	for i := range uint32(sent) {
		w.write(frame(100, i))
	}
	last := frame(100, sent)
	read, ended := 0, false
	for !ended {
		w.write(last) // until there is room for it
		for _, p := range next(t, r) {
			if ended = bytes.Equal(p.Data, last); ended {
				break
			}
			read++
		}
	}
	// Of the last one, some may have been missed, too.
	if missed := r.Missed(); missed == 0 || read+int(missed) < sent {
		t.Errorf("%d read and %d missed of %d", read, missed, sent)
	}
}

func TestNoInterface(t *testing.T) {
	w := newWire(t)
	code, err := new(filter.Filter).Program(1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(w.a+w.b+100, code, 0); err == nil {
		t.Error("a ring was opened at an interface that is not there")
	}
}
