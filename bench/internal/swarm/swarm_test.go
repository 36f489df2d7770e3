//go:build e2e

package swarm

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/hosttest"
	"github.com/overlayd/overlayd/internal/lab/natsite"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// swarm is a Docker Swarm on the subnet 192.0.2.0/24.
type swarm struct {
	t      *testing.T
	dir    string
	hosts  []*host // those that run, the oldest first
	booted int     // numbers the hosts
	setup  string  // the command that the first host has printed for the others
	atEnd  *doctortest.Check

	floating     bool   // the nodes advertise addresses that the switch translates, as a cloud's router does
	dataPath     bool   // see withDataPath
	enginePrefix string // of the command that starts dockerd

	nat map[int]natsite.Kind // of the hosts that are behind NAT, by their numbers
}

// floatingIPs makes the switch translate 203.0.113.N to 192.0.2.N, also between two of its hosts.
const floatingIPs = `table ip cloud {
	chain forward { type filter hook forward priority 0; }
	chain in { type nat hook prerouting priority -100; dnat to ip daddr map { 203.0.113.1 : 192.0.2.1, 203.0.113.2 : 192.0.2.2 }; }
	chain out { type nat hook postrouting priority 100; ct status dnat snat to ip saddr map { 192.0.2.1 : 203.0.113.1, 192.0.2.2 : 203.0.113.2 }; }
}`

// withFloatingIPs is an option of newSwarm for up to two hosts.
func withFloatingIPs(s *swarm) {
	s.floating = true
	if hosttest.Emulated() { // Docker would load it later, and the router's rules would then see the bridged frames too
		hosttest.Sh(s.t, "modprobe br_netfilter")
	}
	hosttest.Sh(s.t, `nft '%s'
		sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,switch}.send_redirects=0
		sysctl -qew net.bridge.bridge-nf-call-iptables=0`, floatingIPs)
	s.t.Cleanup(func() { hosttest.Sh(s.t, "nft delete table ip cloud; sysctl -qw net.ipv4.ip_forward=0") })
}

// advertising returns the flags with which a host enters the Swarm.
func (s *swarm) advertising(h *host) string {
	if s.floating {
		return fmt.Sprintf("--advertise-addr 203.0.113.%d --listen-addr 0.0.0.0", h.number)
	}
	if s.dataPath {
		return "--advertise-addr eth0 --data-path-addr private"
	}
	if h.manager {
		return "--advertise-addr eth0"
	}
	return ""
}

type host struct {
	*hosttest.Host
	t       *testing.T
	name    string
	number  int // the last byte of its address
	manager bool
	drained bool
	joined  string // the address that `docker swarm join` has got since the last boot
}

func (h *host) address() string { return fmt.Sprint("192.0.2.", h.number) }

func (h *host) try(format string, args ...any) (string, error) {
	limit := hosttest.Patience() * 5 / 6 // so that Await can repeat a command that hangs
	return hosttest.Try(fmt.Sprintf(format, args...), strings.Fields(fmt.Sprint(h.Prefix(), "timeout ", limit.Seconds()))...)
}

func (h *host) sh(format string, args ...any) string {
	h.t.Helper()
	out, err := h.try(format, args...)
	linktest.Must(h.t, err)
	return out
}

// until repeats a command, as an operator does while an engine starts or the Swarm elects a leader.
func (h *host) until(format string, args ...any) (out string) {
	h.t.Helper()
	hosttest.Await(h.t, h.name, func() (err error) { out, err = h.try(format, args...); return err })
	return out
}

// newSwarm returns a Swarm of one manager, whose overlayd is in no cluster yet.
func newSwarm(t *testing.T, options ...func(*swarm)) *swarm {
	linktest.Root(t)
	linktest.Need(t, "dockerd", "docker", "busybox", "iptables", "nsenter", "openssl")
	s := &swarm{t: t, dir: t.TempDir()}
	linktest.Must(t, unix.Mount("none", s.dir, "tmpfs", 0, ""))
	t.Cleanup(func() {
		for _, h := range s.hosts {
			if t.Failed() {
				t.Log(hosttest.Try(fmt.Sprintf("cd %s; echo %s; (grep -v gossip %[2]s.overlayd | tail -n 25; grep module=node %[2]s.log | tail -n 25; grep -A 20 panic %[2]s.log) | cut -c -400", s.dir, h.name)))
			}
		}
		linktest.Must(t, unix.Unmount(s.dir, unix.MNT_DETACH))
		hosttest.Sh(t, "ip link del switch")
	})
	hosttest.Sh(t, `cd %s
		ip link set lo up
		ip link add switch up address 02:00:00:00:00:fe type bridge
		ip address add 192.0.2.254/24 dev switch
		install -D "$(command -v busybox)" image/bin/busybox
		ln -s busybox image/bin/sh
		tar -C image -cf image.tar .`, s.dir)
	for _, option := range options {
		option(s)
	}
	s.atEnd = doctortest.AtEnd(t, s.sockets)
	first := s.create(1)
	first.manager = true
	first.sh("docker swarm init %s --task-history-limit 1", s.advertising(first))
	return s
}

// setUp runs the setup on the first host, and keeps the command for workers.
func (s *swarm) setUp() {
	s.setup = regexp.MustCompile(`overlayctl docker setup --token .*`).FindString(s.hosts[0].sh("overlayctl docker setup"))
}

// boot starts a host with its disk. As in a cloud, the MAC address follows from the IP address.
func (s *swarm) boot(h *host) {
	h.Host, h.joined = hosttest.Boot(s.t, s.dir, h.name, fmt.Sprintf("02:00:00:00:00:%02x", h.number)), ""
	h.sh("rm -rf /etc/docker/daemon.json /etc/overlayd")
	if kind, ok := s.nat[h.number]; ok {
		h.MoveBehindNAT(s.t, h.name, byte(h.number), kind)
	} else {
		h.sh("ip address add %s/24 dev eth0; ip route add default via 192.0.2.254", h.address())
	}
	if s.dataPath {
		h.plugPrivate()
	}
	_, err := fmt.Fprintf(h.Commands, "overlayd --metrics '' 2>>%s.overlayd\nuntil [ -S /run/docker/plugins/overlayd.sock ]; do sleep 0.1; done; %sdockerd\n", h.name, s.enginePrefix)
	linktest.Must(s.t, err)
	h.until("docker version")
	s.atEnd.Renew()
}

func (s *swarm) sockets() (all []string) {
	for _, h := range s.hosts {
		all = append(all, h.Path("/run/overlayd/overlayd.sock"))
	}
	return all
}

// create boots a new host.
func (s *swarm) create(number int) *host {
	s.booted++
	h := &host{t: s.t, name: fmt.Sprint("h", s.booted), number: number}
	s.hosts = append(s.hosts, h)
	s.boot(h)
	h.sh("docker import %s/image.tar box", s.dir)
	return h
}

// join makes a host a worker of the Swarm.
func (s *swarm) join(h *host) {
	m := s.managers()[0]
	h.sh("docker swarm join %s --token %s %s", s.advertising(h), m.until("docker swarm join-token -q worker"), m.address())
	h.joined = m.address()
}

// add does what cloud-init does on a new host.
func (s *swarm) add(number int) *host {
	h := s.create(number)
	s.join(h)
	h.sh("%s", s.setup)
	return h
}

// destroy ends a host without notice.
func (s *swarm) destroy(h *host) {
	h.PowerOff()
	s.hosts = slices.DeleteFunc(s.hosts, func(x *host) bool { return x == h })
	linktest.Must(s.t, os.RemoveAll(s.dir+"/"+h.name))
}

func (s *swarm) withRole(manager bool) []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.manager != manager })
}

func (s *swarm) managers() []*host { return s.withRole(true) }
func (s *swarm) workers() []*host  { return s.withRole(false) }

// docker runs a command on a manager.
func (s *swarm) docker(format string, args ...any) string {
	s.t.Helper()
	return s.managers()[0].until("docker "+format, args...)
}

// promote reboots a worker first if it has joined through a former manager. Until its engine restarts, Docker tries only that
// address to enter Raft.
func (s *swarm) promote(h *host) {
	if h.joined != "" && !slices.ContainsFunc(s.managers(), func(m *host) bool { return m.address() == h.joined }) {
		h.PowerOff()
		s.boot(h)
		h.until("docker info -f '{{.Swarm.LocalNodeState}}' | grep -x active")
	}
	s.docker("node promote %s", h.name)
	h.until("docker node inspect -f '{{.ManagerStatus.Reachability}}' self | grep -x reachable")
	h.manager = true
	for _, x := range s.hosts { // Docker loses a node that knows only former managers
		x.until("docker info -f '{{.Swarm.RemoteManagers}}' | grep -F %s:", h.address())
	}
}

func (s *swarm) demote(h *host) {
	h.manager = false
	s.docker("node demote %s", h.name)
	s.docker("node inspect -f '{{.ManagerStatus}}' %s | grep nil", h.name)
	if slices.Contains(s.hosts, h) { // if it reboots with a manager's certificate, it enters Raft again
		h.until("openssl x509 -noout -subject -in /var/lib/docker/swarm/certificates/swarm-node.crt | grep swarm-worker")
	}
}
