//go:build e2e

package balancer

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/cmd/internal/discovery/sidecar"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// These tests send from one UDP port before and after a change, and expect each datagram where the rules of its time lead.

// otherNAT keeps conntrack and NAT running without overlayd's rules, as the rules of Docker's DNS server do.
const otherNAT = "table inet other { chain c { type nat hook prerouting priority -100; tcp dport 1 redirect; }; " +
	"chain d { type nat hook output priority -100; tcp dport 1 redirect; }; }"

// openWorker returns what a new process has for the table in the current namespace.
func openWorker(t *testing.T) sidecar.Worker[*spec] {
	ns, err := link.OpenNamespace("/proc/thread-self/ns/net")
	linktest.Must(t, err)
	w, err := new(Balancer).openTable(sidecar.Key{Name: tablePrefix + "test"}, ns)
	linktest.Must(t, err)
	t.Cleanup(func() {
		w.Close(false)
		ns.Close()
	})
	return w
}

// listen opens a UDP socket in the server's namespace.
func (l *pair) listen(a netip.Addr, port uint16) (server *net.UDPConn) {
	linktest.In(l.t, l.server, func() { server = linktest.UDP(l.t, netip.AddrPortFrom(a, port)) })
	return server
}

func (l *pair) arrives(when string, client net.Conn, server *net.UDPConn) {
	l.t.Helper()
	_, err := client.Write([]byte{1})
	linktest.Must(l.t, err, server.SetReadDeadline(time.Now().Add(linktest.Patience/3)))
	if _, err := server.Read(make([]byte, 1)); err != nil {
		l.t.Fatalf("%s, the datagram misses %v: %v", when, server.LocalAddr(), err)
	}
}

// keepEntries undoes the short timeouts of bothFamilies, which would hide a stale entry.
func keepEntries(t *testing.T) {
	linktest.Setting(t, "net/netfilter/nf_conntrack_udp_timeout", "300")
	linktest.NFT(t, otherNAT)
}

func TestReusedPortOfAClient(t *testing.T) {
	linktest.Need(t, "nft")
	bothFamilies(t, func(l *pair) {
		t := l.t
		keepEntries(t)
		address, replica := l.replicas[0], l.replicas[1] // a container has the address whenever no service has it
		container, server := l.listen(address, 53), l.listen(replica, 53)
		service := func(a netip.Addr) catalog.Service {
			only := catalog.Replica{Endpoint: &statev1.Endpoint{Ips: []string{replica.String()}}}
			return catalog.Service{Service: &statev1.Service{}, IPs: []netip.Addr{a}, Replicas: []catalog.Replica{only}}
		}
		with := func() *spec { return clientSpec([]catalog.Service{service(address), service(l.service)}) }
		without := clientSpec([]catalog.Service{service(l.service)})
		client := l.dial("udp", address, 53)

		w := openWorker(t)
		linktest.Must(t, w.Apply(with()))
		l.arrives("at first", client, server)

		w = openWorker(t)
		linktest.Must(t, w.Apply(without))
		l.arrives("after the service has ended while no daemon ran", client, container)

		linktest.Must(t, w.Apply(with()))
		l.arrives("after the service has returned", client, server)

		linktest.NFT(t, "delete table inet "+tablePrefix+"test")
		client = l.dial("udp", address, 53)
		l.arrives("without rules", client, container)
		linktest.Must(t, w.Apply(with()))
		l.arrives("after an update has restored the rules", client, server)
	})
}

func TestReusedPortAtATask(t *testing.T) {
	linktest.Need(t, "nft")
	bothFamilies(t, func(l *pair) {
		t, address := l.t, l.replicas[0]
		var w sidecar.Worker[*spec]
		linktest.In(t, l.server, func() {
			keepEntries(t)
			w = openWorker(t)
		})
		publish := func(target uint16) {
			task := l.task()
			task.Ports[1].Target = target
			linktest.Must(t, w.Apply(&spec{task: task}))
		}
		client := l.dial("udp", address, 8080)
		l.arrives("without rules", client, l.listen(address, 8080))
		publish(80)
		l.arrives("with rules", client, l.listen(address, 80))
		publish(81)
		l.arrives("with another target port", client, l.listen(address, 81))
	})
}
