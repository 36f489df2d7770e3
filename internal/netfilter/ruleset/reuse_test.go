//go:build e2e

package ruleset

import (
	"flag"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The addresses of the generated histories. Each of them always answers, so a container that is gone stands for the next owner of its
// address.
var (
	hostUplink, lanMachine = firstUplink[0], firstUplink[0].Next()
	bridgedContainers      = addrs("10.42.0.2", "10.42.0.3")
	serviceAddress         = netip.MustParseAddr("10.42.0.100")
	localPod, remotePod    = netip.MustParseAddr("10.244.1.2"), netip.MustParseAddr("10.244.2.2")
)

const (
	serverPort    = 80
	publishedPort = 8080
	reusedPort    = 20000
)

// probe is a flow that a client repeats from one port.
type probe struct {
	protocol  string
	namespace string // "" is the host
	from, to  netip.Addr
	port      uint16
}

func (p probe) String() string {
	return fmt.Sprintf("%s from %v to %v:%d", p.protocol, p.from, p.to, p.port)
}

// reuseSite is a host, which the test is in, with a bridged and a routed network.
type reuseSite struct {
	t        *testing.T
	probes   []probe
	lastPort uint16        // counts the new ports
	accepted chan net.Conn // the server's end of each TCP connection
}

func newReuseSite(t *testing.T) *reuseSite {
	linktest.Lock(t)
	lan, bridged, pod, remote := linktest.Named(t, "lan"), linktest.Named(t, "bridged"), linktest.Named(t, "pod"), linktest.Named(t, "remote")
	s := &reuseSite{t: t, accepted: make(chan net.Conn, 1)}
	linktest.Setting(t, "net/ipv4/ip_forward", "1")
	// As Docker does, another table keeps conntrack and NAT running while overlayd's rules are missing.
	linktest.NFT(t, "table ip other { chain c { type nat hook postrouting priority 100; ip saddr 203.0.113.99 masquerade; }; }")
	for _, w := range []struct {
		device, namespace, own string
		servers                []netip.Addr
	}{
		{"eth0", lan, "192.0.2.1", []netip.Addr{lanMachine}},
		{"ovh-4096", bridged, "10.42.0.254", append(slices.Clone(bridgedContainers), serviceAddress)},
		{"veth1", pod, "10.244.1.1", []netip.Addr{localPod}},
		{"ovr-4097", remote, "10.244.2.1", []netip.Addr{remotePod}},
	} {
		shell(t, `ip link add %[1]s up type veth peer name eth0 netns %[2]s; ip address add %[3]s/24 dev %[1]s
			ip -n %[2]s link set eth0 up; ip -n %[2]s link set lo up`, w.device, w.namespace, w.own)
		for _, a := range w.servers {
			shell(t, "ip -n %s address add %v/24 dev eth0", w.namespace, a)
			s.in(w.namespace, func() { s.serve(netip.AddrPortFrom(a, serverPort)) })
		}
		shell(t, "ip -n %s route add default via %s", w.namespace, w.own)
		linktest.Carrier(t, w.device)
		s.in(w.namespace, func() { linktest.Carrier(t, "eth0") })
	}
	s.serve(netip.AddrPortFrom(hostUplink, publishedPort))
	s.probes = []probe{
		{"udp", lan, lanMachine, hostUplink, publishedPort},
		{"tcp", lan, lanMachine, hostUplink, publishedPort},
		{"udp", "", hostUplink, hostUplink, publishedPort},
		{"udp", "", netip.MustParseAddr("10.42.0.254"), serviceAddress, serverPort},
		{"udp", "", hostUplink, remotePod, serverPort},
		{"udp", bridged, bridgedContainers[0], lanMachine, serverPort},
		{"udp", pod, localPod, hostUplink, publishedPort},
		{"udp", pod, localPod, lanMachine, serverPort},
		{"udp", pod, localPod, remotePod, serverPort},
	}
	return s
}

func (s *reuseSite) in(namespace string, f func()) {
	if namespace == "" {
		f()
		return
	}
	linktest.In(s.t, namespace, f)
}

// serve answers each UDP or TCP client with the server's address and its own.
func (s *reuseSite) serve(at netip.AddrPort) {
	t := s.t
	answer := func(client net.Addr) []byte {
		return fmt.Appendf(nil, "%v from %v", at, netip.MustParseAddrPort(client.String()).Addr())
	}
	udp := linktest.UDP(t, at)
	go func() {
		for {
			_, from, err := udp.ReadFrom(make([]byte, 1))
			if err != nil {
				return
			}
			_, _ = udp.WriteTo(answer(from), from) // the client notices a failure
		}
	}()
	tcp, err := net.Listen("tcp4", at.String())
	linktest.Must(t, err)
	t.Cleanup(func() { tcp.Close() })
	go func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write(answer(c.RemoteAddr())) // the same
			s.accepted <- c
		}
	}()
}

// vanish closes a socket without a FIN or a reset, as a crash does. Its conntrack entry stays established.
func vanish(c net.Conn) {
	raw, _ := c.(*net.TCPConn).SyscallConn() // it fails only for a closed socket
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) })
	c.Close()
}

const failed = "no server: "

// ask returns the answer to a probe from a port, or failed and the error.
func (s *reuseSite) ask(p probe, port uint16) (answer string) {
	d := net.Dialer{Timeout: linktest.Patience, LocalAddr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.from, port))}
	if p.protocol == "tcp" {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(p.from, port))
	}
	var c net.Conn
	var err error
	s.in(p.namespace, func() { c, err = d.Dial(p.protocol, netip.AddrPortFrom(p.to, p.port).String()) })
	if err != nil {
		return failed + err.Error()
	}
	linktest.Must(s.t, c.SetDeadline(time.Now().Add(linktest.Patience)))
	if p.protocol == "tcp" {
		select {
		case server := <-s.accepted:
			defer vanish(server)
		case <-time.After(linktest.Patience): // Read fails too
		}
		defer vanish(c)
	} else {
		defer c.Close()
		_, _ = c.Write([]byte{0}) // Read fails too
	}
	b := make([]byte, 100)
	n, err := c.Read(b)
	if err != nil {
		return failed + err.Error()
	}
	return string(b[:n])
}

// reuseHistory is the state of the host in one history.
type reuseHistory struct {
	*reuseSite
	applier   *Applier
	firstPart int // a new process may set its parts in any order

	attached, aside [2]bool // for each of bridgedContainers
	publisher       int     // the attached container that has the published port, or -1
	replica         int     // the container behind the service address, or -1 if there is no service
	egress          Egress
	router, allowed bool // what other hosts accept from this one
}

func (h *reuseHistory) apply() {
	bridged := Network{Device: "ovh-4096", Subnets: nets("10.42.0.0/24"), Host: addrs("10.42.0.254")}
	for i, a := range bridgedContainers {
		if h.attached[i] {
			bridged.Containers = append(bridged.Containers, a)
		}
		if h.attached[i] && h.aside[i] {
			bridged.Aside = append(bridged.Aside, a)
		}
		if h.publisher == i {
			tcp := Published{Port: publishedPort, To: []netip.Addr{a}, ToPort: serverPort}
			udp := tcp
			udp.UDP = true
			bridged.Published = []Published{tcp, udp}
		}
	}
	routed := Network{Device: "ovr-4097", Subnets: nets("10.244.0.0/16"), Host: addrs("10.244.2.1"), Routed: &Routed{
		VNI: 4097, Blocks: nets("10.244.1.0/24"), Allowed: nets("10.244.1.0/24"), Egress: h.egress, Router: h.router,
	}}
	if h.allowed {
		routed.Routed.Allowed = nets("10.244.1.0/24", "192.0.2.0/24")
	}
	services := map[uint32]*balance.Services{}
	if h.replica >= 0 {
		replicas := bridgedContainers[h.replica:][:1]
		pools := map[balance.Target]balance.Pool{{Address: serviceAddress}: {Backends: replicas, Members: replicas}}
		services[4096] = &balance.Services{Pools: pools}
	}
	setRouted := func() error { return h.applier.SetRouted(4097, &routed) }
	setBridged := func() error { return h.applier.SetBridged([]Network{bridged}, Families{}) }
	setServices := func() error { return h.applier.SetServices(services) }
	parts := []func() error{setRouted, setBridged, setServices}
	for i := range parts {
		linktest.Must(h.t, parts[(h.firstPart+i)%len(parts)]())
		h.applier.flows.workers.Wait()
	}
}

// restart replaces the Applier, as a new process does.
func (h *reuseHistory) restart() {
	if h.applier != nil {
		linktest.Must(h.t, h.applier.Close())
	}
	h.applier = New(slog.New(slog.DiscardHandler))
}

// step makes one change, and applies it.
func (h *reuseHistory) step(t *rapid.T) {
	steps := []string{"attach", "detach", "route", "service", "egress", "router", "allow", "reload", "restart", "idle restart"}
	i := rapid.IntRange(0, 1).Draw(t, "container")
	h.firstPart = rapid.IntRange(0, 2).Draw(t, "first part")
	switch rapid.SampledFrom(steps).Draw(t, "step") {
	case "attach":
		if !h.attached[i] && h.publisher < 0 {
			h.publisher = i
		}
		h.attached[i] = true
	case "detach":
		h.attached[i] = false
		if h.publisher == i {
			h.publisher = -1
		}
	case "route":
		h.aside[i] = !h.aside[i]
	case "service":
		h.replica = rapid.IntRange(-1, 1).Draw(t, "replica")
	case "egress":
		h.egress = rapid.SampledFrom([]Egress{Masqueraded, RoutedByOperator}).Draw(t, "egress")
	case "router":
		h.router = !h.router
	case "allow":
		h.allowed = !h.allowed
	case "reload": // a firewall deletes the table, and clients go on before the next start
		h.restart()
		linktest.Must(h.t, Remove())
		_, err := ctflow.Delete(func(ctflow.Flow) bool { return true })
		linktest.Must(h.t, err)
		for _, p := range h.probes {
			h.ask(p, reusedPort)
		}
		h.endConnectionsToHost()
	case "restart": // the cluster changes meanwhile
		h.restart()
		h.replica = rapid.IntRange(-1, 1).Draw(t, "replica")
	case "idle restart":
		h.restartWithoutLoss(t)
	}
	h.apply()
}

// restartWithoutLoss expects that a restart without a change keeps the entry of each probe.
func (h *reuseHistory) restartWithoutLoss(t *rapid.T) {
	entries := func() []ctflow.Flow {
		flows, err := ctflow.Sample(math.MaxInt)
		linktest.Must(h.t, err)
		return slices.DeleteFunc(flows, func(f ctflow.Flow) bool { return f.Original.Src.Port() != reusedPort })
	}
	before := entries()
	h.restart()
	h.apply()
	after := entries()
	for _, f := range before {
		if !slices.Contains(after, f) {
			t.Fatalf("the restart has deleted %v", f)
		}
	}
}

// check compares each probe from its usual port with one from a port that has no entry.
func (h *reuseHistory) check(t *rapid.T) {
	h.lastPort++
	for _, p := range h.probes {
		got, want := h.ask(p, reusedPort), h.ask(p, reusedPort+1+h.lastPort%10000)
		if p.protocol == "tcp" { // an open connection must keep its source
			got, _, _ = strings.Cut(got, " from ")
			want, _, _ = strings.Cut(want, " from ")
		}
		if got != want || strings.HasPrefix(want, failed) {
			t.Fatalf("%v reaches %s from a used port, and %s from a new one", p, got, want)
		}
	}
	h.endConnectionsToHost()
}

// endConnectionsToHost does what closing them would. They rightly outlast a new DNAT rule.
func (h *reuseHistory) endConnectionsToHost() {
	_, err := ctflow.Delete(func(f ctflow.Flow) bool { return f.Original.Protocol == unix.IPPROTO_TCP && !f.DNAT() })
	linktest.Must(h.t, err)
}

// No conntrack entry gives a later flow another translation than the present rules would. OVERLAYD_SOAK runs 100 histories.
//
//test:soak
func TestReusedPorts(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	if !linktest.Alone(t) {
		return
	}
	if os.Getenv("OVERLAYD_SOAK") == "" {
		linktest.Must(t, flag.Set("rapid.checks", "8"))
	}
	site := newReuseSite(t)
	linktest.Setting(t, "net/netfilter/nf_conntrack_udp_timeout", "600") // no entry expires by itself
	rapid.Check(t, func(t *rapid.T) {
		h := &reuseHistory{reuseSite: site, publisher: -1, replica: -1}
		h.restart()
		defer func() { linktest.Must(site.t, h.applier.Close()) }()
		h.apply()
		_, err := ctflow.Delete(func(ctflow.Flow) bool { return true })
		linktest.Must(site.t, err)
		for range 30 {
			h.check(t)
			h.step(t)
		}
		h.check(t)
	})
}
