package inherit

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestOldQueries(t *testing.T) {
	linktest.Enter(t)
	at := netip.MustParseAddrPort("127.0.0.1:53")
	c := linktest.UDP(t, at)
	f, err := c.File()
	linktest.Must(t, err, c.SetDeadline(time.Now().Add(time.Minute)))
	defer f.Close()
	fd, b := int(f.Fd()), make([]byte, 10)
	send := func(text string) {
		_, err := c.WriteToUDPAddrPort([]byte(text), at)
		linktest.Must(t, err)
	}
	arrival(fd)
	linktest.Await(t, "timestamps, which the kernel turns on later", func() bool {
		send("probe")
		sent := time.Now()
		_, err := c.Read(b)
		return err == nil && arrival(fd).Before(sent.Truncate(time.Microsecond))
	})
	send("old")
	send("old")
	limit := time.Now()
	linktest.Await(t, "a later microsecond", func() bool { return time.Since(limit) > 2*time.Microsecond })
	send("new")
	dropped := dropOldQueries(fd, limit)
	if n, _, err := unix.Recvfrom(fd, b, unix.MSG_DONTWAIT); err != nil || dropped != 2 || string(b[:n]) != "new" {
		t.Errorf("dropped %d, and the next is %q: %v", dropped, b, err)
	}
}

// The previous process has reserved a port at all addresses, and the next one wants it at one.
func TestReservationMoves(t *testing.T) {
	linktest.Enter(t)
	m := fdstoretest.New(t)
	for _, at := range []string{"0.0.0.0:8080", "0.0.0.0:8080", "127.0.0.1:8080"} {
		store := m.Start(100)
		socket, err := ReservePort(store, false, netip.MustParseAddrPort(at))
		linktest.Must(t, err)
		store.Restart()
		linktest.Must(t, socket.Close())
		if l, err := net.Listen("tcp", at); err == nil {
			l.Close()
			t.Errorf("%s is free during the restart", at)
		}
		if names := m.Names(); len(names) != 1 {
			t.Errorf("stored are %v", names)
		}
	}
}
