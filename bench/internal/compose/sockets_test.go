//go:build e2e

package compose

import (
	"errors"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	// answerTime is long, because a busy machine must not look like a difference. Only what fails waits for it.
	answerTime = 5 * time.Second

	outsideName = "outside.example"
	rollPort    = 5000
	rollGroup   = "239.1.2.3"
)

// netns is the path of a network namespace. The test opens its sockets there, so the containers need no program of their own.
type netns string

// serveSources tells each TCP client on a port from which address it has arrived.
func (n netns) serveSources(t *testing.T, port int) {
	var listener net.Listener
	linktest.Must(t, rig.InNetns(string(n), func() (err error) {
		listener, err = net.ListenTCP("tcp4", &net.TCPAddr{Port: port})
		return err
	}))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, c.RemoteAddr().(*net.TCPAddr).IP.String()) // the client reports a failure
			c.Close()
		}
	}()
}

// dial takes an address and no name, because a lookup would leave the namespace.
func (n netns) dial(protocol, address, port string) (c net.Conn, err error) {
	to, err := netip.ParseAddrPort(net.JoinHostPort(address, port))
	if err != nil {
		return nil, err
	}
	err = rig.InNetns(string(n), func() error {
		c, err = net.DialTimeout(protocol, to.String(), answerTime)
		return err
	})
	return c, err
}

// sourceAt returns the address that a server of serveSources sees, or why there is none.
func (n netns) sourceAt(address, port string) string {
	c, err := n.dial("tcp", address, port)
	if err != nil {
		return failure(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(answerTime)) // the read fails too
	source, err := io.ReadAll(c)
	if err != nil {
		return failure(err)
	}
	return string(source)
}

// addressTowards returns the source address that the kernel chooses. Programs find "their" address in this way.
func (n netns) addressTowards(address string) string {
	c, err := n.dial("udp", address, "9")
	if err != nil {
		return failure(err)
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).IP.String()
}

// failure leaves out the addresses, which are not the same on both sides.
func failure(err error) string {
	var network net.Error
	if errors.As(err, &network) && network.Timeout() {
		return "no answer"
	}
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return errno.Error()
	}
	return err.Error()
}

// answerRollCalls replies to broadcasts and to rollGroup. Like most programs, it joins the group without naming an interface.
func (n netns) answerRollCalls(t *testing.T) {
	var c *net.UDPConn
	linktest.Must(t, rig.InNetns(string(n), func() (err error) {
		c, err = net.ListenMulticastUDP("udp4", nil, &net.UDPAddr{IP: net.ParseIP(rollGroup), Port: rollPort})
		return err
	}))
	t.Cleanup(func() { c.Close() })
	go func() {
		for buffer := make([]byte, 16); ; {
			_, from, err := c.ReadFromUDP(buffer)
			if err != nil {
				return
			}
			_, _ = c.WriteToUDP([]byte("here"), from) // the caller misses the reply
		}
	}()
}

// rollCall returns the addresses that reply to datagrams for a group or a broadcast address. It ends early when all members have.
func (n netns) rollCall(to string, members int) string {
	var c *net.UDPConn
	err := rig.InNetns(string(n), func() (err error) {
		c, err = net.ListenUDP("udp4", nil)
		return err
	})
	if err != nil {
		return failure(err)
	}
	defer c.Close()
	present := map[string]bool{}
	for end := time.Now().Add(answerTime); len(present) < members && time.Now().Before(end); {
		if _, err := c.WriteToUDP([]byte("who"), &net.UDPAddr{IP: net.ParseIP(to), Port: rollPort}); err != nil {
			return failure(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(200 * time.Millisecond)) // the read fails too
		for len(present) < members {
			_, from, err := c.ReadFromUDP(make([]byte, 16))
			if err != nil {
				break
			}
			present[from.IP.String()] = true
		}
	}
	return strings.Join(slices.Collect(maps.Keys(present)), " ")
}

// serveNames is the hosts' resolver. It knows only outsideName, which has the address rig.Gateway.
func (n netns) serveNames(t *testing.T) {
	var c net.PacketConn
	linktest.Must(t, rig.InNetns(string(n), func() (err error) {
		c, err = net.ListenPacket("udp4", rig.Gateway+":53")
		return err
	}))
	t.Cleanup(func() { c.Close() })
	go dns.ActivateAndServe(nil, c, dns.HandlerFunc(answerName)) // it ends with the socket
}

func answerName(w dns.ResponseWriter, query *dns.Msg) {
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	question := query.Question[0]
	switch {
	case question.Name != dns.Fqdn(outsideName):
		reply.Rcode = dns.RcodeNameError
	case question.Qtype == dns.TypeA:
		header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
		reply.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(rig.Gateway)}}
	}
	_ = w.WriteMsg(reply) // the client reports a failure
}
