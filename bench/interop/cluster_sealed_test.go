//go:build e2e

package interop

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/capture"
	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/link"
)

// wiretap searches the router's traffic for plaintext.
type wiretap struct {
	packets, clear atomic.Uint64 // all, and those with the secret in them
}

// secret is the payload that containers exchange.
var secret = []byte("overlayd-test-secret-7f3a")

func tap(t *testing.T, l *lab.Lab) *wiretap {
	t.Helper()
	w := &wiretap{}
	for _, h := range l.Hosts() {
		c, err := capture.Open(l.Router(), h.Name(), capture.Received, func(p *capture.Packet) {
			w.packets.Add(1)
			if bytes.Contains(p.Data, secret) {
				w.clear.Add(1)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := c.Stop(); err != nil {
				t.Error(err)
			}
		})
	}
	return w
}

// whisper sends the secret from each container by unicast and broadcast, until stop is called or the test ends.
func whisper(t *testing.T, all []*container) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var talking sync.WaitGroup
	for _, c := range all {
		var socket net.PacketConn
		if err := c.Do(func() (err error) {
			socket, err = (&net.ListenConfig{Control: broadcasting}).ListenPacket(ctx, "udp4", ":0")
			return err
		}); err != nil {
			t.Fatal(err)
		}
		talking.Go(func() {
			defer socket.Close()
			long := bytes.Repeat(secret, 50) // as long as fits
			for i := 0; ctx.Err() == nil; i++ {
				for _, to := range all {
					// What cannot be sent while a daemon is down does not matter.
					_, _ = socket.WriteTo(long[:len(secret)*(1+i%50)], net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.ip, 9)))
				}
				_, _ = socket.WriteTo(secret, &net.UDPAddr{IP: net.IPv4(10, 42, 0, 255), Port: 9})
				time.Sleep(5 * time.Millisecond) // limit the rate
			}
		})
	}
	stop = sync.OnceFunc(func() { cancel(); talking.Wait() })
	t.Cleanup(stop)
	return stop
}

func broadcasting(_, _ string, c syscall.RawConn) error {
	var err error
	if cerr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_BROADCAST, 1) }); cerr != nil {
		return cerr
	}
	return err
}

// hears reports whether pings of a container are answered now.
func hears(t *testing.T, from, to *container) bool {
	r, err := load.Ping(within(t), load.PingConfig{From: from, To: to.ip, Timeout: 500 * time.Millisecond})
	return err == nil && r.Received == 1
}

// TestSealedNetwork runs traffic on an encrypted network of three hosts through daemon restarts and crashes, a manager
// outage and a forced node removal. No plaintext may appear on the underlay.
func TestSealedNetwork(t *testing.T) {
	all, l := members(t, lab.IPv4, 3, func(sc *lab.Scenario) {
		for i := range sc.Hosts {
			sc.Hosts[i].MTU = 9000
		}
	})
	join(t, all, 1)
	all[1].ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--encrypted")
	w := tap(t, l)
	containers := attach(t, all)
	whisper(t, containers)
	meet(t, containers)
	sealed := func(t *testing.T) {
		t.Helper()
		before := w.packets.Load()
		settled(t, "traffic between the hosts", func() (bool, string) {
			n := w.packets.Load()
			return n > before+100, fmt.Sprint(n-before, " packets")
		})
		if n := w.clear.Load(); n > 0 {
			t.Fatalf("%d packets between the hosts show what stations say", n)
		}
	}
	sealed(t)

	// Only lower the MTU, because detecting an increase takes minutes.
	for _, size := range []int{9000, 1500, 1400} {
		t.Run(fmt.Sprintf("on links of %d", size), func(t *testing.T) {
			for _, h := range l.Hosts() {
				if err := l.SetLinkMTU(h.Name(), mtu.UnderlayMTU(size)); err != nil {
					t.Fatal(err)
				}
			}
			inner := size - 82 // IPv4, UDP, VXLAN and Ethernet, and what encryption adds
			for i, c := range containers {
				settled(t, "the MTU", func() (bool, string) {
					is := 0
					err := c.Do(func() (err error) { is, err = link.MTU("eth0"); return err })
					return err == nil && is == inner, fmt.Sprint(is, err)
				})
				to := containers[(i+1)%len(containers)]
				settled(t, "the largest packet to pass", func() (bool, string) {
					r, err := load.Ping(within(t), load.PingConfig{From: c, To: to.ip, Size: inner - 28, DontFragment: true, Timeout: time.Second})
					return err == nil && r.Received == 1, fmt.Sprint(r, err)
				})
			}
			sealed(t)
		})
	}
	t.Run("what is said of it", func(t *testing.T) {
		for _, c := range []struct{ want, args string }{
			{"encrypted", "status"}, {"yes", "network ls"}, {"encrypted  yes", "network inspect " + network}, {"encrypted networks: 32 less", "mtu"},
		} {
			if out := all[2].ctl(strings.Fields(c.args)...); !strings.Contains(out, c.want) {
				t.Errorf("overlayctl %s does not say %q:\n%s", c.args, c.want, out)
			}
		}
	})
	t.Run("a host is upgraded", func(t *testing.T) {
		talk := keepTalking(t, containers[0], containers[1])
		all[2].replace(release{})
		meet(t, containers)
		talk.end(t, "the third host is upgraded")
		sealed(t)
	})
	t.Run("daemons are killed", func(t *testing.T) {
		all[1].kill()
		all[1].start()
		meet(t, containers)
		for _, m := range all[1:] {
			m.kill()
		}
		for _, m := range all[1:] {
			m.start()
		}
		meet(t, containers)
		sealed(t)
	})
	t.Run("a host fails the self-test", func(t *testing.T) {
		all[2].kill()
		t.Setenv("GODEBUG", "fips140=only")
		all[2].start()
		t.Setenv("GODEBUG", "")
		settled(t, "it to report that", func() (bool, string) {
			out, errs, _ := all[2].try("doctor")
			return strings.Contains(out+errs, "cannot encrypt"), out + errs
		})
		if hears(t, containers[2], containers[0]) {
			t.Error("its container gets answers")
		}
		sealed(t)
		all[2].kill()
		all[2].start()
		meet(t, containers)
	})
	t.Run("the control port is cut", func(t *testing.T) {
		cut := 2 * time.Second // package vtep tests ten minutes in virtual time
		if os.Getenv(soakEnv) != "" {
			cut = 10 * time.Minute
		}
		talk := keepTalking(t, containers[0], containers[1])
		on(t, all[1].host, func() error {
			return filter(nftables.ChainHookInput, controlplane.DefaultControlPort, sourcePort, destinationPort)
		})
		time.Sleep(cut)
		on(t, all[1].host, filterGone)
		talk.end(t, "the control port is cut")
		sealed(t)
	})
	t.Run("without a manager", func(t *testing.T) {
		all[0].kill()
		if code := all[1].daemon.terminate(t); code != 0 {
			t.Errorf("the daemon ended with %d", code)
		}
		all[1].start()
		meet(t, containers[1:])
		sealed(t)
		all[0].start()
		meet(t, containers)
	})
	stolen, removed := steal(t, l, all[2], all[1], "n2"), func(*testing.T) {}
	t.Run("the keys of a host are stolen", func(t *testing.T) { removed = stolen.opens(t, l, containers) })
	t.Run("a host is thrown out and does not hear of it", func(t *testing.T) {
		deaf := all[2]
		if err := deaf.host.Do(func() error {
			for _, port := range []uint16{controlplane.DefaultGossipPort, controlplane.DefaultControlPort} {
				if err := filter(nftables.ChainHookInput, port, sourcePort, destinationPort); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		// Established keys work without the control port.
		settled(t, "it to be heard", func() (bool, string) { return hears(t, containers[2], containers[0]), "it is not" })
		all[0].ctl("node", "rm", "n3", "--force")
		began, out := time.Now(), time.Duration(0)
		settled(t, "the others to take nothing more from it", func() (bool, string) {
			out = time.Since(began)
			return !hears(t, containers[2], containers[0]) && !hears(t, containers[2], containers[1]), "they do"
		})
		t.Logf("the first ping without an answer left after %v", out)
		removed(t)
		if err := deaf.host.Do(filterGone); err != nil {
			t.Fatal(err)
		}
		settled(t, "it to notice", func() (bool, string) {
			_, errs, _ := deaf.try("node", "ls")
			return strings.Contains(errs, "in no cluster"), errs
		})
		meet(t, containers[:2])
		sealed(t)
	})
	t.Run("a network that is not encrypted", func(t *testing.T) {
		// Control: the wiretap does detect plaintext.
		for i := range all[:2] {
			all[i].ctl("endpoint", "rm", network, fmt.Sprintf("web%d", i+1))
		}
		all[0].ctl("network", "rm", network)
		all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
		if w.clear.Load() > 0 {
			t.Error("the end of the network was not sealed")
		}
		whisper(t, attach(t, all[:2]))
		settled(t, "the secret to show", func() (bool, string) { return w.clear.Load() > 0, fmt.Sprint(w.packets.Load(), " packets") })
	})
}
