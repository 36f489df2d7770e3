//go:build e2e

package interop

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// replica is a container that answers with its name on port 80. Over TCP it answers each byte.
type replica struct {
	*link.Namespace
	netns string
}

func newReplica(t *testing.T, m *member, name string, options ...string) *replica {
	t.Helper()
	linktest.Lock(t)
	netns := linktest.Named(t, name)
	ns, err := link.OpenNamespace(netns)
	linktest.Must(t, err)
	t.Cleanup(func() { ns.Close() })
	answerWith(t, ns, name)
	m.ctl(append([]string{"endpoint", "add", network, "--netns", netns, "--name", name}, options...)...)
	return &replica{ns, netns}
}

func answerWith(t *testing.T, p place, name string) {
	t.Helper()
	var tcp net.Listener
	var udp *net.UDPConn
	on(t, p, func() (err error) {
		udp = linktest.UDP(t, netip.MustParseAddrPort("[::]:80"))
		tcp, err = net.Listen("tcp", ":80")
		return errors.Join(err, link.SetUp("lo"))
	})
	t.Cleanup(func() { tcp.Close() })
	go func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			go func() {
				defer c.Close()
				defer context.AfterFunc(t.Context(), func() { c.Close() })()
				for r := bufio.NewReader(c); ; _, _ = io.WriteString(c, name) {
					if _, err := r.ReadByte(); err != nil {
						return
					}
				}
			}()
		}
	}()
	go func() {
		for {
			_, from, err := udp.ReadFrom(make([]byte, 16))
			if err != nil {
				return
			}
			_, _ = udp.WriteTo([]byte(name), from)
		}
	}()
}

func dialFrom(from place, protocol, to string) (c net.Conn, err error) {
	err = from.Do(func() error { c, err = net.DialTimeout(protocol, to, time.Second); return err })
	return c, err
}

// whoIsAt returns the name of the replica on a connection, "refused" or "silent". err is that of the dial.
func whoIsAt(c net.Conn, err error) string {
	if err != nil {
		return failureOf(err)
	}
	return whoAnswers(c, []byte("?"))
}

// whoAnswers is whoIsAt with a request of the caller's choice.
func whoAnswers(c net.Conn, request []byte) string {
	_ = c.SetDeadline(time.Now().Add(time.Second))
	if _, err := c.Write(request); err != nil {
		return failureOf(err)
	}
	reply := make([]byte, 64)
	n, err := c.Read(reply)
	if err != nil {
		return failureOf(err)
	}
	return string(reply[:n])
}

func failureOf(err error) string {
	if errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EPERM) {
		return "refused"
	}
	return "silent"
}

// spreads waits until 40 new TCP connections and 40 UDP flows in a row get exactly these answers, which are sorted.
func spreads(t *testing.T, from place, to string, want ...string) {
	t.Helper()
	for _, protocol := range []string{"tcp", "udp"} {
		settled(t, fmt.Sprint(protocol, " to ", to, " to reach ", want), func() (bool, string) {
			got := map[string]int{}
			for i := 0; i < 40 && got["silent"] == 0; i++ {
				c, err := dialFrom(from, protocol, to)
				if got[whoIsAt(c, err)]++; err == nil {
					c.Close()
				}
			}
			return slices.Equal(slices.Sorted(maps.Keys(got)), want), fmt.Sprint(got)
		})
	}
}

// pinned returns a connection to one replica behind an address.
func pinned(t *testing.T, from place, protocol, to, name string) (c net.Conn) {
	t.Helper()
	settled(t, "a connection to "+name, func() (bool, string) {
		next, err := dialFrom(from, protocol, to)
		if c = next; err == nil {
			t.Cleanup(func() { next.Close() })
		}
		got := whoIsAt(c, err)
		return got == name, got
	})
	return c
}

// resolved waits until a DNS server has a number of addresses for a name, and returns them sorted.
func resolved(t *testing.T, from place, server, name string, kind uint16, count int) (out []string) {
	t.Helper()
	settled(t, fmt.Sprint(count, " addresses of ", name), func() (bool, string) {
		c, err := dialFrom(from, "udp", server+":53")
		linktest.Must(t, err)
		defer c.Close()
		r, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name+".", kind), &dns.Conn{Conn: c})
		if out = nil; err != nil {
			return false, err.Error()
		}
		for _, rr := range r.Answer {
			out = append(out, dns.Field(rr, 1))
		}
		slices.Sort(out)
		return len(out) == count && (count > 0 || r.Rcode == dns.RcodeNameError), r.String()
	})
	return out
}

func (m *member) prints(want string, args ...string) {
	m.t.Helper()
	settled(m.t, fmt.Sprint("overlayctl ", args, " to print ", want), func() (bool, string) {
		out, errs, _ := m.try(args...)
		return regexp.MustCompile(want).MatchString(out), out + errs
	})
}

// TestServiceAddresses follows a shared alias through the loss of a daemon, of a host and of all replicas.
func TestServiceAddresses(t *testing.T) {
	root(t)
	hosts, _ := members(t, testbed.IPv4, 3, nil)
	join(t, hosts, 1)
	h1, h2, h3 := hosts[0], hosts[1], hosts[2]
	h1.ctl("network", "create", network, "--subnet", "10.42.0.0/24,fd00:42::/64")
	client := newReplica(t, h1, "client")
	a := newReplica(t, h2, "a", "--alias", "web")
	newReplica(t, h3, "b", "--alias", "web")
	const server = "169.254.53.53"
	own := resolved(t, client, server, "web", dns.TypeA, 2)

	h2.ctl("network", "update", network, "--service-addresses")
	web := resolved(t, client, server, "web", dns.TypeA, 1)[0] + ":80"
	if got := resolved(t, client, server, "tasks.web", dns.TypeA, 2); !slices.Equal(got, own) {
		t.Errorf("tasks.web is %v, want %v", got, own)
	}
	resolved(t, client, server, "db."+network, dns.TypeA, 0)
	for _, from := range []place{client, a, h1.host} {
		spreads(t, from, web, "a", "b")
	}
	spreads(t, client, "["+resolved(t, client, server, "web", dns.TypeAAAA, 1)[0]+"]:80", "a", "b")
	h1.prints(`web .* 2/2`, "service", "ls")
	h1.prints(`2\s+of\s+2\s+pairs`, "explain", "client", "web", "tcp/80")
	h2.prints(`(?s)translates\s+the\s+service\s+address.*It should arrive`, "explain", "client", web)
	repair := injectFault(t, a, "fault drop input tcp dport 80")
	h1.prints(`container a: LOST: its firewall`, "explain", "client", web)
	repair()
	h1.ctl("capture", "web", "--time", "100ms")

	t.Log("the container flushes its rules")
	on(t, client, func() error { linktest.NFT(t, "flush ruleset"); return nil })
	spreads(t, client, web, "a", "b")

	t.Log("a host dies")
	tcp, udp := pinned(t, client, "tcp", web, "b"), pinned(t, client, "udp", web, "b")
	cable := func(rules string) { on(t, h3.host, func() error { linktest.NFT(t, rules); return nil }) }
	cable("table netdev cut { chain out { type filter hook egress device eth0 priority 0; drop; }; }")
	start := time.Now()
	h1.prints(`b .* Node-down`, "service", "ps", "web")
	t.Logf("its replica left after %v", time.Since(start))
	spreads(t, client, web, "a")
	settled(t, "the UDP flow to move", func() (bool, string) { got := whoIsAt(udp, nil); return got == "a", got })
	resolved(t, client, server, "tasks.web", dns.TypeA, 1)

	t.Log("the last replica loses its daemon, and so does the client")
	h2.kill()
	h1.prints(`a .* Daemon-down`, "service", "ps", "web")
	spreads(t, client, web, "a")
	h1.kill()
	spreads(t, client, web, "a")
	cable("delete table netdev cut")
	h1.start()
	h2.start()
	spreads(t, client, web, "a", "b")
	settled(t, "the TCP connection to survive", func() (bool, string) { got := whoIsAt(tcp, nil); return strings.HasPrefix(got, "b"), got })

	t.Log("all replicas are replaced")
	h1.ctl("endpoint", "rm", network, "a", "b")
	spreads(t, client, web, "refused")
	h1.prints(`has\s+no\s+replica`, "explain", "client", web)
	settled(t, "a reset", func() (bool, string) { got := whoIsAt(tcp, nil); return got == "refused", got })
	newReplica(t, h1, "c", "--alias", "web")
	spreads(t, client, web, "c")

	t.Log("the feature is turned off while a daemon is down")
	late := newReplica(t, h2, "late")
	spreads(t, late, web, "c")
	h2.kill()
	h1.ctl("network", "update", network, "--service-addresses=false")
	h2.start()
	losesServices(t, client, late, h1.host, h2.host)
}

// losesServices waits until namespaces have no rules for services.
func losesServices(t *testing.T, all ...place) {
	t.Helper()
	for _, p := range all {
		settled(t, "the rules to go", func() (ok bool, tables string) {
			on(t, p, func() error { tables = linktest.NFT(t, "list tables"); return nil })
			return !strings.Contains(tables, "services"), tables
		})
	}
}

// TestServicesAfterOldReplica starts a daemon whose replica on disk is older than the rules in its containers, as after a crash.
func TestServicesAfterOldReplica(t *testing.T) {
	root(t)
	hosts, _ := members(t, testbed.IPv4, 2, nil)
	join(t, hosts, 1)
	h1, h2 := hosts[0], hosts[1]
	clients := map[string]place{}
	for i, name := range []string{"stays", "ends"} {
		h1.sh("network create %s --subnet 10.%d.0.0/24", name, 42+i)
		script{t: t}.add(h1, name, "server", "--alias web")
		clients[name] = script{t: t}.add(h2, name, "client", "")
	}
	h2.daemon.terminate(t)
	file := filepath.Join(h2.dir, "copy.pb")
	old, err := os.ReadFile(file)
	linktest.Must(t, err)
	h2.start()
	hasRules := func(p place) {
		t.Helper()
		settled(t, "the rules for web", func() (ok bool, rules string) {
			on(t, p, func() error { rules = linktest.NFT(t, "list ruleset"); return nil })
			return strings.Contains(rules, "dnat"), rules
		})
	}
	for name, client := range clients {
		h1.sh("network update %s --service-addresses", name)
		hasRules(client)
	}
	h2.kill()
	linktest.Must(t, os.WriteFile(file, old, 0o600))
	h1.sh("network update ends --service-addresses=false")
	h2.start()
	losesServices(t, clients["ends"])
	hasRules(clients["stays"])
}
