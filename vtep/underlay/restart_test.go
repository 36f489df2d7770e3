package underlay

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Inherited sockets keep their ports, and an ICMP error that waits at one costs no datagram.
func TestInheritedSockets(t *testing.T) {
	linktest.Enter(t)
	m, peer := fdstoretest.New(t), netip.MustParseAddr("127.0.0.2")
	c := Config{Local: netip.MustParseAddr("127.0.0.1"), Port: 4789, TTL: 64, Receivers: 2, Sources: 8, Log: slog.Default()}
	restart := func() *Endpoint {
		c.Store = m.Start(100)
		e, err := Open(c)
		linktest.Must(t, err)
		c.Store.Restart()
		t.Cleanup(func() { e.Close() })
		return e
	}
	old := restart()
	for _, fd := range old.sources {
		linktest.Must(t, unix.Sendto(fd, []byte("refused"), 0, socketAddress(peer, c.Port)))
	}
	linktest.Must(t, old.Close())

	e, receiver := restart(), linktest.UDP(t, netip.AddrPortFrom(peer, c.Port))
	if !slices.Equal(e.Ports(), old.Ports()) || len(e.Receivers) != 2 {
		t.Errorf("the source ports were %v and are %v, with %d receivers", old.Ports(), e.Ports(), len(e.Receivers))
	}
	linktest.Must(t, e.Send(peer, []byte("first")), receiver.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err := receiver.Read(make([]byte, 10))
	linktest.Must(t, err, e.Close())

	c.Receivers = 1 // the old ones are in the way
	if restart(); len(m.Names()) != 9 {
		t.Errorf("stored are %v", m.Names())
	}
}
