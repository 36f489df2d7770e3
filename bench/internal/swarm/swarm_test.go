//go:build e2e

package swarm

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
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
	if rig.Emulated() { // Docker would load it later, and the router's rules would then see the bridged frames too
		rig.Sh(s.t, "modprobe br_netfilter")
	}
	rig.Sh(s.t, `nft '%s'
		sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,switch}.send_redirects=0
		sysctl -qew net.bridge.bridge-nf-call-iptables=0`, floatingIPs)
	s.t.Cleanup(func() { rig.Sh(s.t, "nft delete table ip cloud; sysctl -qw net.ipv4.ip_forward=0") })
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
	*rig.Host
	t       *testing.T
	number  int // the last byte of its address
	manager bool
	drained bool
	joined  string // the address that `docker swarm join` has got since the last boot

	returning bool // it has rebooted, and the lists of nodes have not agreed since
}

func (h *host) address() string { return fmt.Sprint("192.0.2.", h.number) }

// engineOlderThan compares the version of the host's dockerd with a major, minor and patch number.
func (h *host) engineOlderThan(version ...int) bool {
	h.t.Helper()
	text := h.Sh("docker version --format {{.Server.Version}}")
	var major, minor, patch int
	if _, err := fmt.Sscanf(text, "%d.%d.%d", &major, &minor, &patch); err != nil {
		h.t.Fatalf("the version of Docker is %q: %v", text, err)
	}
	return slices.Compare([]int{major, minor, patch}, version) < 0
}

// newSwarm returns a Swarm of one manager, whose overlayd is in no cluster yet.
func newSwarm(t *testing.T, options ...func(*swarm)) *swarm {
	linktest.Root(t)
	linktest.Need(t, "dockerd", "docker", "busybox", "iptables", "nsenter", "openssl")
	s := &swarm{t: t, dir: t.TempDir()}
	linktest.Must(t, unix.Mount("none", s.dir, "tmpfs", 0, ""))
	t.Cleanup(func() {
		linktest.Must(t, unix.Unmount(s.dir, unix.MNT_DETACH))
		rig.Sh(t, "ip link del switch")
	})
	rig.Here(t).AddSwitch()
	rig.Sh(t, `cd %s
		install -D "$(command -v busybox)" image/bin/busybox
		ln -s busybox image/bin/sh
		tar -C image -cf image.tar .`, s.dir)
	for _, option := range options {
		option(s)
	}
	s.atEnd = doctortest.AtEnd(t, s.sockets)
	first := s.create(1)
	first.manager = true
	first.Sh("docker swarm init %s --task-history-limit 1", s.advertising(first))
	return s
}

// setUp runs the setup on the first host, and keeps the command for workers.
func (s *swarm) setUp() {
	s.setup = regexp.MustCompile(`overlayctl docker setup --token .*`).FindString(s.hosts[0].Sh("overlayctl docker setup"))
}

// start connects a host that has booted, and starts its services.
func (s *swarm) start(h *host) {
	h.joined = ""
	var err error
	if kind, ok := s.nat[h.number]; ok {
		_, err = h.ConnectBehindNAT(rig.Here(s.t), h.number, kind)
	} else {
		err = h.Connect(rig.Here(s.t), h.number)
	}
	linktest.Must(s.t, err)
	if s.dataPath {
		linktest.Must(s.t, h.plugPrivate(rig.Here(s.t)))
	}
	s.startServices(h)
	s.atEnd.Renew()
}

func (s *swarm) startServices(h *host) {
	_, err := h.StartDaemon(rig.DaemonSpec{Flags: []string{"--metrics", ""}})
	linktest.Must(s.t, err)
	h.StartDocker(s.enginePrefix)
}

// powerOn boots a host that has been off.
func (s *swarm) powerOn(h *host) {
	linktest.Must(s.t, h.PowerOn())
	h.returning = true
	s.start(h)
}

func (s *swarm) sockets() (all []string) {
	for _, h := range s.hosts {
		all = append(all, h.Socket())
	}
	return all
}

// create boots a new host.
func (s *swarm) create(number int) *host {
	s.booted++
	h := &host{Host: rig.Boot(s.t, rig.Spec{Name: fmt.Sprint("h", s.booted), Dir: s.dir, Cgroups: true}), t: s.t, number: number}
	s.hosts = append(s.hosts, h)
	s.start(h)
	h.Sh("docker import %s/image.tar box", s.dir)
	return h
}

// join makes a host a worker of the Swarm.
func (s *swarm) join(h *host) {
	m := s.managers()[0]
	h.Sh("docker swarm join %s --token %s %s", s.advertising(h), m.Until("docker swarm join-token -q worker"), m.address())
	h.joined = m.address()
}

// add does what cloud-init does on a new host.
func (s *swarm) add(number int) *host {
	h := s.create(number)
	s.join(h)
	h.Sh("%s", s.setup)
	return h
}

// destroy ends a host without notice.
func (s *swarm) destroy(h *host) {
	h.PowerOff()
	s.hosts = slices.DeleteFunc(s.hosts, func(x *host) bool { return x == h })
	linktest.Must(s.t, os.RemoveAll(s.dir+"/"+h.Name))
}

func (s *swarm) withRole(manager bool) []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.manager != manager })
}

func (s *swarm) managers() []*host { return s.withRole(true) }
func (s *swarm) workers() []*host  { return s.withRole(false) }

// docker runs a command on a manager.
func (s *swarm) docker(format string, args ...any) string {
	s.t.Helper()
	return s.managers()[0].Until("docker "+format, args...)
}

// promote reboots a worker first if it has joined through a former manager. Until its engine restarts, Docker tries only that
// address to enter Raft.
func (s *swarm) promote(h *host) {
	if h.joined != "" && !slices.ContainsFunc(s.managers(), func(m *host) bool { return m.address() == h.joined }) {
		h.PowerOff()
		s.powerOn(h)
		h.Until("docker info -f '{{.Swarm.LocalNodeState}}' | grep -x active")
	}
	s.docker("node promote %s", h.Name)
	h.Until("docker node inspect -f '{{.ManagerStatus.Reachability}}' self | grep -x reachable")
	h.manager = true
	for _, x := range s.hosts { // Docker loses a node that knows only former managers
		x.Until("docker info -f '{{.Swarm.RemoteManagers}}' | grep -F %s:", h.address())
	}
}

func (s *swarm) demote(h *host) {
	h.manager = false
	s.docker("node demote %s", h.Name)
	s.docker("node inspect -f '{{.ManagerStatus}}' %s | grep nil", h.Name)
	if slices.Contains(s.hosts, h) { // if it reboots with a manager's certificate, it enters Raft again
		h.Until("openssl x509 -noout -subject -in /var/lib/docker/swarm/certificates/swarm-node.crt | grep swarm-worker")
	}
}
