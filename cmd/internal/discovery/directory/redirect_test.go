//go:build e2e

package directory

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The servers answer each query with their name.
const byDocker, byFront = "Docker", "the front"

// container is the namespace that the test is in. It has a server behind Docker's DNAT rules, and so few ephemeral ports that most
// queries meet the conntrack entry of an earlier one.
type container struct {
	t       *testing.T
	ns      *link.Namespace
	systemd *fdstoretest.Manager

	store *fdstore.Store
	front *front // nil while no daemon runs
	hangs bool
}

func newContainer(t *testing.T) *container {
	linktest.Need(t, "nft")
	linktest.Enter(t)
	ns, err := link.OpenNamespace("/proc/thread-self/ns/net")
	linktest.Must(t, err)
	t.Cleanup(func() { ns.Close() })

	at := netip.AddrPortFrom(embedded.Addr(), 20053)
	tcp, err := net.Listen("tcp4", at.String())
	linktest.Must(t, err)
	t.Cleanup(func() { tcp.Close() })
	answerAs(byDocker, linktest.UDP(t, at), tcp)
	linktest.NFT(t, fmt.Sprintf(`table ip docker { chain c { type nat hook output priority -100;
		ip daddr %v meta l4proto { udp, tcp } th dport 53 dnat to %v; }; }`, embedded.Addr(), at))
	linktest.Setting(t, "net/ipv4/ip_local_port_range", "40000 40007")
	linktest.Setting(t, "net/ipv4/tcp_max_tw_buckets", "0") // TIME-WAIT would use up the ports

	c := &container{t: t, ns: ns, systemd: fdstoretest.New(t)}
	t.Cleanup(c.stop)
	return c
}

// answerAs serves two sockets until they are closed.
func answerAs(name string, udp net.PacketConn, tcp net.Listener) {
	go func() {
		for {
			_, from, err := udp.ReadFrom(make([]byte, 16))
			if err != nil {
				return
			}
			_, _ = udp.WriteTo([]byte(name), from) // the client notices a failure
		}
	}()
	go func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			_, _ = io.ReadAll(io.LimitReader(c, 1))
			_, _ = io.WriteString(c, name)
			c.Close()
		}
	}()
}

func (c *container) start() {
	if c.front != nil {
		return
	}
	c.store = c.systemd.Start(16)
	c.front, c.hangs = &front{ns: c.ns, slot: c.store.Slot("front")}, false
	linktest.Must(c.t, c.front.open())
	var err error
	c.front.lease, err = newLease()
	linktest.Must(c.t, err)
	answerAs(byFront, c.front.udp, c.front.tcp)
}

func (c *container) stop() {
	if c.front == nil {
		return
	}
	c.front.Close(false)
	c.front = nil
	linktest.Await(c.t, "the table to go", func() bool {
		return len(c.systemd.Names()) == 0 && !strings.Contains(linktest.NFT(c.t, "list tables"), frontTable)
	})
}

// restart passes the sockets and the table to a new process.
func (c *container) restart() {
	if c.front != nil {
		c.store.Restart()
		c.front.Close(false)
		c.front = nil
	}
	c.start()
}

// upgrade is a restart that inherits the table of 0.6.0, which has no zone.
func (c *container) upgrade() {
	c.start()
	c.dropZone()
	c.restart()
}

func (c *container) dropZone() {
	c.front.redirect.noZone = true
	linktest.Must(c.t, c.front.redirect.install(c.front.table))
}

// move starts a daemon while a program of the container uses the front's port.
func (c *container) move() {
	c.stop()
	program := linktest.UDP(c.t, netip.AddrPortFrom(netip.IPv4Unspecified(), frontPort))
	defer program.Close()
	c.start()
}

// hang ends the lease without waiting for its timeout.
func (c *container) hang() {
	if c.front == nil {
		return
	}
	l := c.front.lease
	l.stop()
	l.renewing.Wait()
	linktest.Must(c.t, l.table.DeleteElements(leaseSet, func([]byte) bool { return true }))
	c.hangs = true
}

func (c *container) resume() {
	if c.front == nil {
		return
	}
	c.front.lease.close()
	var err error
	c.front.lease, err = newLease()
	linktest.Must(c.t, err)
	c.hangs = false
}

// ask returns the name of the server that answers, or the error.
func (c *container) ask(socket net.Conn, err error) string {
	if err != nil {
		return err.Error()
	}
	defer socket.Close()
	linktest.Must(c.t, socket.SetDeadline(time.Now().Add(linktest.Patience)))
	if _, err := socket.Write([]byte{0}); err != nil {
		return err.Error()
	}
	b := make([]byte, 16)
	n, err := socket.Read(b)
	if err != nil {
		return err.Error()
	}
	if _, isTCP := socket.(*net.TCPConn); isTCP {
		_, _ = io.ReadAll(socket) // until the server has closed it
	}
	return string(b[:n])
}

// check mixes the queries of clients with the front's own.
func (c *container) check(history []string) {
	c.t.Helper()
	want := byFront
	if c.front == nil || c.hangs {
		want = byDocker
	}
	for _, protocol := range []string{"udp", "tcp"} {
		for range 16 {
			if want == byFront {
				c.front.lease.renew() // a busy machine may have delayed the last renewal
			}
			if got := c.ask(net.Dial(protocol, embedded.String())); got != want {
				c.t.Fatalf("after %q, a client's %s query ends with %q, want %q", history, protocol, got, want)
			}
			if c.front == nil {
				continue
			}
			if got := c.ask(c.front.DialUpstream(protocol)); got != byDocker {
				c.t.Fatalf("after %q, the front's %s query ends with %q", history, protocol, got)
			}
		}
	}
}

// Who answers a query depends on the present state of the daemon, and not on earlier queries from the same port. Each event
// follows each other one.
//
//test:stock
func TestQueriesIgnoreEarlierEntries(t *testing.T) {
	c := newContainer(t)
	type step struct {
		name string
		do   func()
	}
	steps := []step{
		{"start", c.start}, {"stop", c.stop}, {"restart", c.restart}, {"upgrade", c.upgrade},
		{"move", c.move}, {"hang", c.hang}, {"resume", c.resume},
	}
	var history []string
	for _, first := range steps {
		for _, second := range steps {
			for _, s := range []step{first, second} {
				s.do()
				history = append(history, s.name)
				c.check(history)
			}
		}
	}
}

// On a kernel without conntrack zones, the front's queries still do not capture those of its clients.
func TestQueriesWithoutZone(t *testing.T) {
	c := newContainer(t)
	c.start()
	c.dropZone()
	c.check([]string{"start"})
}
