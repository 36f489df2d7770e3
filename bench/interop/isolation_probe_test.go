//go:build e2e

package interop

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const sinkPort = 7000

// attempt is one packet or connection, and whether it should get through.
type attempt struct {
	name     string
	from     *station
	protocol string
	to       netip.AddrPort
	port     int          // its source port; 0 = a new one
	spoofed  netip.Addr   // its source; invalid = the sender's own
	frame    *forgedFrame // what the datagram carries

	passes, needsDaemon bool
}

func (p *attempt) String() string {
	if p.spoofed.IsValid() {
		return fmt.Sprintf("%s (%s to %v as %v)", p.name, p.protocol, p.to, p.spoofed)
	}
	return fmt.Sprintf("%s (%s to %v)", p.name, p.protocol, p.to)
}

// forgedFrame is a datagram between two containers, in VXLAN.
type forgedFrame struct {
	vni          uint32
	from, target *station
}

func (f *forgedFrame) with(payload []byte) []byte {
	frame := frametest.UDP4(frametest.Opts{
		SrcMAC: addr.MAC(f.from.mac), DstMAC: addr.MAC(f.target.mac), Src: f.from.addresses[0], Dst: f.target.addresses[0], DstPort: sinkPort, Data: payload,
	})
	return append(binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, f.vni<<8), frame.Bytes()...)
}

// sinks are servers that record each datagram, so a leak shows even if no reply gets back.
type sinks struct{ arrived sync.Map }

func (s *sinks) serve(t *testing.T, at place) { s.serveAt(t, at, sinkPort) }

func (s *sinks) serveAt(t *testing.T, at place, port uint16) {
	on(t, at, func() error {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
		if err != nil {
			return err
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				c.Close()
			}
		}()
		u := linktest.UDP(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port))
		go func() {
			b := make([]byte, 512)
			for n, from, err := u.ReadFrom(b); err == nil; n, from, err = u.ReadFrom(b) {
				s.arrived.Store(string(b[:n]), true)
				_, _ = u.WriteTo(b[:n], from) // the client detects a failed write
			}
		}()
		return nil
	})
}

var probesSent atomic.Uint32

// send reports whether a probe got an answer.
func (p *attempt) send(payload string) (answered bool) {
	patience := time.Second
	if os.Getenv(guestEnv) != "" { // an emulated CPU needs longer for a round of probes
		patience = 5 * time.Second
	}
	port := p.port
	if port == 0 {
		port = freshPort()
	}
	d := net.Dialer{Timeout: patience, LocalAddr: map[string]net.Addr{"tcp": &net.TCPAddr{Port: port}, "udp": &net.UDPAddr{Port: port}}[p.protocol]}
	if p.spoofed.IsValid() {
		d.LocalAddr = &net.UDPAddr{IP: p.spoofed.AsSlice()}
		d.Control = func(_, _ string, c syscall.RawConn) (err error) {
			level, option := unix.SOL_IP, unix.IP_TRANSPARENT
			if p.spoofed.Is6() {
				level, option = unix.SOL_IPV6, unix.IPV6_TRANSPARENT
			}
			return errors.Join(c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, option, 1) }), err)
		}
	}
	var c net.Conn
	if err := p.from.Do(func() (err error) { c, err = d.Dial(p.protocol, p.to.String()); return err }); err != nil {
		return p.port == 0 && errors.Is(err, unix.EADDRINUSE) && p.send(payload) // an earlier probe has left the port in TIME_WAIT
	}
	defer c.Close()
	if p.protocol == "tcp" {
		return true
	}
	b := []byte(payload)
	if p.frame != nil {
		b = p.frame.with(b)
	}
	_, err := c.Write(b)
	if err == nil && p.passes && p.frame == nil {
		_ = c.SetDeadline(time.Now().Add(patience)) // the socket is open
		_, err = c.Read(b)
		return err == nil
	}
	return false
}

// rounds returns a function that sends each probe that has not got through yet. It returns the wrong ones, by whether they should pass.
func (s *sinks) rounds(probes []*attempt) func() map[bool][]string {
	var answered sync.Map
	id := unique("probe")
	got := func(p *attempt) bool {
		_, answer := answered.Load(p)
		_, arrived := s.arrived.Load(id + p.String())
		return answer || arrived && (!p.passes || p.frame != nil)
	}
	return func() (wrong map[bool][]string) {
		var running sync.WaitGroup
		slots := make(chan struct{}, 256) // each dial holds a thread
		for _, p := range probes {
			if !got(p) {
				slots <- struct{}{}
				running.Go(func() {
					defer func() { <-slots }()
					if p.send(id + p.String()) {
						answered.Store(p, true)
					}
				})
			}
		}
		running.Wait()
		wrong = map[bool][]string{}
		for _, p := range probes {
			if got(p) != p.passes {
				wrong[p.passes] = append(wrong[p.passes], p.String())
			}
		}
		return wrong
	}
}

// check repeats the probes until all that should pass have passed. It then sends the others once more, because a closed cell proves
// nothing while the way there is not ready.
func (s *sinks) check(t *testing.T, when string, probes []*attempt) {
	t.Helper()
	round := s.rounds(probes)
	for end := time.Now().Add(time.Minute); len(round()[true]) > 0 && time.Now().Before(end); {
	}
	reportProbes(t, when, round())
}

// await is check for the time after a change of policy. It starts again while probes pass that the change will close.
func (s *sinks) await(t *testing.T, when string, probes []*attempt) {
	t.Helper()
	round := s.rounds(probes)
	wrong := round()
	for end := time.Now().Add(30 * time.Second); len(wrong) > 0 && time.Now().Before(end); wrong = round() {
		if len(wrong[false]) > 0 {
			round = s.rounds(probes)
		}
	}
	reportProbes(t, when, wrong)
}

func reportProbes(t *testing.T, when string, wrong map[bool][]string) {
	t.Helper()
	for passes := range wrong {
		slices.Sort(wrong[passes])
		t.Errorf("%s, these %s:\n%s", when, map[bool]string{true: "do not pass", false: "pass"}[passes], strings.Join(slices.Compact(wrong[passes]), "\n"))
	}
}

// freshPort returns the next source port. conntrack would take a probe from a reused one for an open connection.
func freshPort() int { return 10000 + int(probesSent.Add(1)%22000) }
