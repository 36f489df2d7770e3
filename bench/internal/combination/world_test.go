//go:build e2e

package combination

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	servedPort = 80
	// payload begins what each probe sends. The name of a network may follow.
	payload = "payload:"
)

var (
	// metadata is the address of the LAN machine's stand-in for the metadata service of a cloud.
	metadata = netip.MustParseAddr("169.254.169.254")
	// outsideAnswer is what the LAN's resolver answers.
	outsideAnswer = netip.MustParseAddr("203.0.113.7")
)

// machine is a host of the rig that has an address of each family on the LAN.
type machine struct {
	*rig.Host
	t      testing.TB
	number int // the last part of its addresses
	daemon *rig.Daemon
}

// noDAD makes the IPv6 addresses of new devices usable at once.
const noDAD = "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad"

// newMachine boots a machine that has no uplink yet.
func newMachine(t testing.TB, number int, spec rig.Spec) *machine {
	m := &machine{Host: rig.Boot(t, spec), t: t, number: number}
	m.Sh(noDAD)
	return m
}

func (m *machine) ip4() netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(m.number)}) }
func (m *machine) ip6() netip.Addr { return netip.MustParseAddr(fmt.Sprint("2001:db8::", m.number)) }

// reboot cuts the power. Afterwards the machine has no uplink and no services.
func (m *machine) reboot() {
	m.t.Helper()
	m.PowerOff()
	linktest.Must(m.t, m.PowerOn())
	m.Sh(noDAD)
}

func (m *machine) plug(lan *machine) {
	m.t.Helper()
	linktest.Must(m.t, m.Connect(lan.Host, m.number))
	m.Sh("ip address add %v/64 dev eth0; ip -6 route add default via %v", m.ip6(), lan.ip6())
}

func (m *machine) startDaemon() {
	m.t.Helper()
	daemon, err := m.StartDaemon(rig.DaemonSpec{})
	linktest.Must(m.t, err)
	m.daemon = daemon
}

// world is a LAN with a cluster of two hosts.
type world struct {
	t          testing.TB
	lan        *machine // the switch, the router, the resolver, and the client of published ports
	manager    *machine // has a peer on each network
	host       *machine // a worker, which runs the containers of the table
	containers []container

	readable sync.Map // networks whose payload the LAN has seen
	asked    sync.Map // names that the LAN's resolver was asked for
	lookups  int
}

// newLAN returns a world whose daemons run, and are in no cluster yet.
func newLAN(t testing.TB, programs ...string) *world {
	dir := rig.MemoryDir(t)
	linktest.Need(t, append(programs, "ip", "nsenter")...)
	w := &world{t: t}
	w.lan = newMachine(t, 254, rig.Spec{Name: "lan", Dir: dir})
	w.manager = newMachine(t, 2, rig.Spec{Name: "manager", Dir: dir})
	w.host = newMachine(t, 1, rig.Spec{Name: "host", Dir: dir, Cgroups: true})
	w.lan.AddSwitch()
	w.lan.Sh("ip address add %v/64 dev switch", w.lan.ip6())
	for _, m := range []*machine{w.manager, w.host} {
		m.plug(w.lan)
		m.startDaemon()
	}
	return w
}

func (w *world) formCluster() {
	w.manager.Sh("overlayctl init --name manager --advertise %v", w.manager.ip4())
	w.manager.Sh("umask 077; overlayctl token show worker --quiet >token") // the hosts share their working directory
	w.host.Sh("overlayctl join --name host --advertise %v --token-file token %v:7789", w.host.ip4(), w.manager.ip4())
}

func newWorld(t testing.TB, r runtime) *world {
	w := newLAN(t, r.programs()...)
	w.containers = containers(r.traits())
	w.setUpLAN()
	if !r.traits().overlay {
		return w
	}
	w.formCluster()
	doctortest.AtEnd(t, w.sockets)
	if r.traits().creates {
		return w
	}
	for _, n := range w.networks() {
		w.manager.Sh("overlayctl network create %s --internal=%t --encrypted=%t --service-addresses=%t %s",
			n.name, n.internal, n.encrypted, n.services, flags("--subnet", n.subnets))
		w.addPeer(n)
	}
	return w
}

func (w *world) sockets() []string { return []string{w.manager.Socket()} }

// addPeer starts the container of the other host on a network.
func (w *world) addPeer(n network) {
	w.manager.Until("overlayctl network inspect %s", n.name)
	w.manager.Sh("ip netns add %s", n.name)
	w.manager.Sh("overlayctl endpoint add %s --netns %[1]s --name peer-%[1]s --alias pool-%[1]s %s", n.name, flags("--ip", n.peer()))
	w.serve(w.manager.Path("/run/netns/" + n.name))
}

// flags repeats a flag for each value.
func flags[T any](flag string, values []T) (text string) {
	for _, v := range values {
		text += fmt.Sprintf(" %s %v", flag, v)
	}
	return text
}

func (w *world) networks() (all []network) {
	for _, c := range w.containers {
		all = append(all, c.networks...)
	}
	return all
}

// setUpLAN makes a neighbour that routes all container addresses, and 127.0.0.1 too, to the host.
func (w *world) setUpLAN() {
	w.serve(w.lan.Netns()) // first: package net tries the loopback addresses once, to see whether there is IPv6
	w.lan.Sh(`ip address add %v/32 dev switch; ip route add 10.0.0.0/8 via %v; ip route add fd00::/16 via %v
		echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet; ip address flush dev lo; ip route add 127.0.0.1 via %[2]v`,
		metadata, w.host.ip4(), w.host.ip6())
	w.lan.Sh("ip link set switch promisc on") // for the packet socket
	linktest.Must(w.t, rig.InNetns(w.lan.Netns(), w.startResolver), rig.InNetns(w.lan.Netns(), w.startSniffer))
}

// serve runs a server in a network namespace until the test ends.
func (w *world) serve(netns string) {
	stop, err := serve(netns)
	linktest.Must(w.t, err)
	w.t.Cleanup(stop)
}

// serve answers TCP and UDP at servedPort with the address of the client.
func serve(netns string) (stop func(), err error) {
	var tcp net.Listener
	var udp net.PacketConn
	if err := rig.InNetns(netns, func() (err error) {
		if tcp, err = net.Listen("tcp", fmt.Sprint(":", servedPort)); err != nil {
			return err
		}
		if udp, err = net.ListenPacket("udp", fmt.Sprint(":", servedPort)); err != nil {
			tcp.Close()
		}
		return err
	}); err != nil {
		return nil, err
	}
	client := func(a net.Addr) []byte {
		return []byte(netip.MustParseAddrPort(a.String()).Addr().Unmap().String())
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			wg.Go(func() {
				defer c.Close()
				_ = c.SetDeadline(answerDeadline())
				_, _ = c.Read(make([]byte, 64))
				_, _ = c.Write(client(c.RemoteAddr())) // the client notices a failure
			})
		}
	})
	wg.Go(func() {
		b := make([]byte, 64)
		for _, from, err := udp.ReadFrom(b); err == nil; _, from, err = udp.ReadFrom(b) {
			_, _ = udp.WriteTo(client(from), from)
		}
	})
	return func() { tcp.Close(); udp.Close(); wg.Wait() }, nil
}

func (w *world) startResolver() error {
	c, err := net.ListenPacket("udp", netip.AddrPortFrom(w.lan.ip4(), 53).String())
	if err != nil {
		return err
	}
	w.t.Cleanup(func() { c.Close() })
	go dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(out dns.ResponseWriter, q *dns.Msg) {
		name := q.Question[0].Name
		w.asked.Store(name, true)
		r := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		if strings.HasSuffix(name, ".example.com.") {
			r.Rcode = dns.RcodeSuccess
			r.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: outsideAnswer.AsSlice()}}
		}
		_ = out.WriteMsg(r) // the client notices a failure
	}))
	return nil
}

// startSniffer notes each network whose payload can be read on the LAN.
func (w *world) startSniffer() error {
	const allProtocols = unix.ETH_P_ALL << 8 // in network byte order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, allProtocols)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "sniffer")
	w.t.Cleanup(func() { f.Close() })
	go func() {
		b := make([]byte, 1<<16)
		for n, err := f.Read(b); err == nil; n, err = f.Read(b) {
			if _, network, found := strings.Cut(string(b[:n]), payload); found {
				w.readable.Store(network, true)
			}
		}
	}()
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20)
}
