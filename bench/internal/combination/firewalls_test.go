//go:build e2e

package combination

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// These tests run a real firewall on a host with Docker, apply what doctor prints, and reload and reboot.

// hostFirewall closes incoming and forwarded packets. Its strings are shell scripts.
type hostFirewall struct {
	programs      []string
	configure     string // once
	start, reload string
	service       string // runs in the background after start
	keepsClamps   bool   // doctor knows where to store an MSS clamp
	ready         string
}

func TestUfw(t *testing.T) {
	followDoctor(t, hostFirewall{
		programs: []string{"ufw"}, configure: "ufw route deny to 192.0.2.254 port 5432; sed -i s/^ENABLED=.*/ENABLED=yes/ /etc/ufw/ufw.conf",
		start: "/lib/ufw/ufw-init start", reload: "ufw reload", keepsClamps: true,
	})
}

func firewalld(configure string) hostFirewall {
	return hostFirewall{
		programs: []string{"firewalld", "dbus-daemon"},
		// The operator's policy has a higher priority than the default one.
		configure: configure + `
			echo '<policy priority="-100" target="CONTINUE"><ingress-zone name="ANY"/><egress-zone name="ANY"/>
				<rule family="ipv4"><destination address="192.0.2.254"/><port port="5432" protocol="tcp"/><reject/></rule></policy>' >/etc/firewalld/policies/site.xml`,
		start:   "mkdir /run/dbus; dbus-daemon --session --address unix:path=/run/dbus/system_bus_socket --fork >/dev/null 2>&1",
		service: "firewalld --nofork --nopid", ready: "firewall-cmd --state", reload: "firewall-cmd --reload", keepsClamps: true,
	}
}

func TestFirewalld(t *testing.T) { followDoctor(t, firewalld("")) }

func TestSavedIptables(t *testing.T) {
	const load = "iptables-restore /etc/iptables/rules.v4; ip6tables-restore /etc/iptables/rules.v6"
	followDoctor(t, hostFirewall{
		configure: `mkdir -p /etc/iptables
			rules() { printf '%s\n' '*mangle' COMMIT '*filter' ':INPUT DROP [0:0]' ":FORWARD $1 [0:0]" '-A INPUT -i lo -j ACCEPT' '-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT' "${@:2}" COMMIT; }
			rules ACCEPT '-A FORWARD -d 192.0.2.254 -p tcp --dport 5432 -j DROP' '-A FORWARD -j REJECT' >/etc/iptables/rules.v4
			rules DROP '-A INPUT -p icmpv6 -j ACCEPT' >/etc/iptables/rules.v6`,
		start: load, reload: load, keepsClamps: true,
	})
}

func TestNftablesConf(t *testing.T) {
	followDoctor(t, hostFirewall{
		programs: []string{"nft"},
		configure: `printf '%s\n' 'flush ruleset' 'table inet filter {' \
			' chain input { type filter hook input priority 0; iif lo accept; ct state established accept; meta l4proto icmpv6 accept; reject; }' \
			' chain forward { type filter hook forward priority 0; policy drop; ip daddr 192.0.2.254 tcp dport 5432 drop; }' '}' >/etc/nftables.conf`,
		start: "nft -f /etc/nftables.conf", reload: "nft -f /etc/nftables.conf",
	})
}

// site is a cluster of two hosts with a bridged and a routed network. Each host has one container on each.
type site struct {
	*world
	pods [2]string // the addresses of the routed containers of the host and of the manager
}

func newSite(t *testing.T, programs ...string) *site {
	s := &site{world: newLAN(t, append(programs, "iptables", "dockerd", "docker", "conntrack", "/usr/lib/cni/ptp")...)}
	s.lan.Sh("ip route add 10.0.0.0/8 via %v; ip route add 172.17.0.0/16 via %[1]v", s.host.ip4())
	s.listen(s.lan.Netns(), 80, 5432)
	s.formCluster()
	s.manager.Sh("overlayctl network create blue --subnet 10.42.0.0/24 --subnet fd00:42::/64")
	s.manager.Sh("overlayctl network create pods --internal --subnet 10.244.0.0/16")
	for _, m := range []*machine{s.manager, s.host} {
		m.Until("overlayctl network inspect pods")
		m.Sh("overlayctl cni install pods --routed --block 10.244.%d.0/24 --config-dir /var/lib/net.d", m.number)
		s.startContainers(m)
	}
	doctortest.AtEnd(t, s.sockets)
	return s
}

// startContainers starts web on the bridged network, with a published port, and pod on the routed one.
func (s *site) startContainers(m *machine) {
	m.Sh("ip netns add web; ip netns add pod; overlayctl endpoint add blue --netns web --name web%d --ip 10.42.0.1%[1]d --publish 8080:80", m.number)
	var list struct {
		Name, CNIVersion string
		Plugins          []map[string]any
	}
	linktest.Must(s.t, json.Unmarshal([]byte(m.Sh("cat /var/lib/net.d/*.conflist")), &list))
	list.Plugins[0]["name"], list.Plugins[0]["cniVersion"] = list.Name, list.CNIVersion
	config, err := json.Marshal(list.Plugins[0])
	linktest.Must(s.t, err)
	added := m.Sh(`CNI_COMMAND=ADD CNI_CONTAINERID=pod$RANDOM CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni /usr/lib/cni/ptp <<<'%s'`, config)
	s.pods[m.number-1] = regexp.MustCompile(`"address": *"([\d.]+)`).FindStringSubmatch(added)[1]
	s.listen(m.Path("/run/netns/web"), 80, 81)
	s.listen(m.Path("/run/netns/pod"), 80)
}

// startDocker starts the engine, and puts a server with an unpublished port on its bridge.
func (s *site) startDocker() {
	s.host.StartDocker("")
	if _, err := os.Stat(s.host.Path("/run/netns/private")); err == nil {
		return
	}
	s.host.Sh(`ip netns add private; ip link add private master docker0 up type veth peer name eth0 netns private
		ip -n private address add 172.17.0.9/16 dev eth0; ip -n private link set eth0 up; ip -n private route add default via 172.17.0.1`)
	s.listen(s.host.Path("/run/netns/private"), 80)
	s.listen(s.host.Netns(), 9000)
}

// awaitDockerNetworks waits until the daemon has created its networks in the engine. For each new network, Docker deletes its jump
// to DOCKER-USER and inserts it again. Packets skip that chain in between, and the rule numbers in a fix change.
func (s *site) awaitDockerNetworks() {
	for _, network := range []string{"blue", "pods"} {
		s.host.Until("grep 'has a new network.* network=%s' %s.overlayd", network, s.host.Name)
	}
}

func (s *site) listen(netns string, ports ...int) {
	for _, port := range ports {
		linktest.Must(s.t, rig.InNetns(netns, func() error {
			l, err := net.Listen("tcp", fmt.Sprint(":", port)) // the kernel completes handshakes without an accept
			if err == nil {
				s.t.Cleanup(func() { l.Close() })
			}
			return err
		}))
	}
}

// path is a TCP connection from a network namespace.
type path struct{ what, from, to string }

// try returns an error for each path that is not as wanted.
func (s *site) try(open bool, paths ...path) error {
	errs := make([]error, len(paths))
	var dialing sync.WaitGroup
	for i, p := range paths {
		dialing.Go(func() {
			errs[i] = rig.InNetns(p.from, func() error {
				c, err := net.DialTimeout("tcp", p.to, time.Second)
				if err == nil {
					c.Close()
				}
				if open != (err == nil) {
					return fmt.Errorf("%s: open is %v (%v)", p.what, !open, err)
				}
				return nil
			})
		})
	}
	dialing.Wait()
	return errors.Join(errs...)
}

// forwarded returns what the host has to forward, and what it must not.
func (s *site) forwarded() (needed, closed []path) {
	web, pod, lan := s.host.Path("/run/netns/web"), s.host.Path("/run/netns/pod"), s.lan.Netns()
	return []path{
			{"egress", web, "192.0.2.254:80"},
			{"egress by IPv6", web, "[2001:db8::254]:80"},
			{"a published port", lan, "192.0.2.1:8080"},
			{"egress of a routed network", pod, "192.0.2.254:80"},
			{"to a routed container of another host", pod, s.pods[1] + ":80"},
			{"from a routed container of another host", s.manager.Path("/run/netns/pod"), s.pods[0] + ":80"},
		}, []path{
			{"a server that the operator closed", web, "192.0.2.254:5432"},
			{"a server that the operator closed, from a routed network", pod, "192.0.2.254:5432"},
			{"an unpublished port on Docker's bridge", web, "172.17.0.9:80"},
			{"an unpublished port on Docker's bridge, from a routed network", pod, "172.17.0.9:80"},
			{"an unpublished port on Docker's bridge, from the LAN", lan, "172.17.0.9:80"},
			{"an unpublished port of a container, from the LAN", lan, "10.42.0.11:81"},
		}
}

func (s *site) check(when string, needed, closed []path) {
	s.t.Helper()
	rig.Await(s.t, "the paths "+when, func() error { return s.try(true, needed...) })
	if err := s.try(false, closed...); err != nil {
		s.t.Fatalf("%s: %v", when, err)
	}
}

var printedCommands = regexp.MustCompile("run `([^`]+)`")

// standaloneFix returns the commands of the first finding of doctor --standalone.
func standaloneFix(m *machine, hosts ...string) string {
	m.t.Helper()
	var report struct{ Findings []struct{ Remedy string } }
	text := m.Sh("overlayctl doctor --standalone -o json %s 2>/dev/null || true", strings.Join(hosts, " "))
	if err := json.Unmarshal([]byte(text), &report); err != nil || len(report.Findings) == 0 || !printedCommands.MatchString(report.Findings[0].Remedy) {
		m.t.Fatalf("doctor prints no fix: %v\n%s", err, text)
	}
	return printedCommands.FindStringSubmatch(report.Findings[0].Remedy)[1]
}

// fixes returns the commands of each finding that blames a firewall of the host.
func (s *site) fixes() (out []string) {
	var report struct {
		Findings []struct{ Check, Problem, Remedy string }
	}
	linktest.Must(s.t, json.Unmarshal([]byte(s.host.Sh("overlayctl doctor -o json 2>/dev/null || true")), &report))
	for _, f := range report.Findings {
		if f.Check == "firewall_forward" || strings.Contains(f.Problem, "its own firewall") {
			m := printedCommands.FindStringSubmatch(f.Problem + f.Remedy)
			if m == nil {
				s.t.Fatalf("there is no command in %+v", f)
			}
			if !slices.Contains(out, m[1]) { // one command of ufw is for both families
				out = append(out, m[1])
			}
		}
	}
	return out
}

func followDoctor(t *testing.T, fw hostFirewall) {
	s := newSite(t, fw.programs...)
	start := func() {
		s.host.Sh("echo 1 >/proc/sys/net/ipv4/ip_forward; %s", fw.start) // Docker then sets no policy that could hide a hole
		if fw.service != "" {
			linktest.Must(t, s.host.Spawn("%s", fw.service))
			s.host.Until("%s", fw.ready)
		}
	}
	paths := func() (needed, closed []path) {
		needed, closed = s.forwarded()
		web := s.host.Path("/run/netns/web")
		return append(needed, path{"VXLAN", web, "10.42.0.12:80"}, path{"the control port", s.manager.Netns(), "192.0.2.1:7789"}),
			append(closed, path{"a port of the host", web, "192.0.2.1:9000"}, path{"the control port, for a stranger", s.lan.Netns(), "192.0.2.1:7789"})
	}
	s.host.Sh("%s", fw.configure)
	start()
	s.startDocker()
	s.awaitDockerNetworks()
	s.host.Sh("conntrack -F")
	needed, closed := paths()
	linktest.Must(t, s.try(false, needed[0], needed[4]))

	applied := map[string]bool{}
	rig.Await(t, "the fixes", func() error {
		fixes := s.fixes()
		for _, commands := range fixes {
			if applied[commands] {
				t.Fatalf("doctor repeats %s", commands)
			}
			applied[commands] = true
			t.Log(strings.ReplaceAll(commands, "; ", "\n"))
			s.host.Sh("%s", commands)
		}
		if len(fixes) > 0 {
			return errors.New("doctor still prints fixes")
		}
		return s.try(true, needed...)
	})
	s.check("after the fixes", needed, closed)
	s.checkVXLANClosed()

	clampKept := func() {}
	if fw.keepsClamps {
		s.host.Sh("ip link add br-wide mtu 9000 up type bridge; ip address add 172.20.0.1/16 dev br-wide")
		s.host.Sh("%s", standaloneFix(s.host))
		clampKept = func() { s.host.Until("iptables -t mangle -S FORWARD | grep 'br-wide .*TCPMSS'") }
	}

	s.host.Sh("iptables -t mangle -F; %s; conntrack -F", fw.reload)
	s.check("after a reload", needed, closed)
	clampKept()

	s.host.reboot()
	s.host.plug(s.lan)
	start()
	s.host.startDaemon()
	s.startDocker()
	s.startContainers(s.host)
	needed, closed = paths()
	s.check("after a reboot", needed, closed)
	clampKept()
}

// checkVXLANClosed checks that a datagram of the LAN does not get past the input chains.
func (s *site) checkVXLANClosed() {
	s.host.Sh(`nft 'table inet witness { chain input { type filter hook input priority 1000; ip saddr %v udp dport 4789 counter; }; }'`, s.lan.ip4())
	linktest.Must(s.t, rig.InNetns(s.lan.Netns(), func() error {
		c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.host.ip4(), 4789)))
		if err == nil {
			_, err = c.Write(make([]byte, 64))
			c.Close()
		}
		return err
	}))
	linktest.Must(s.t, s.try(true, path{"a later packet", s.lan.Netns(), "192.0.2.1:8080"}))
	if counted := s.host.Sh("nft list table inet witness; nft delete table inet witness"); !strings.Contains(counted, "packets 0 ") {
		s.t.Errorf("the VXLAN port is open to a stranger:\n%s", counted)
	}
}

// TestDockerPolicy checks that the daemon passes the policy that Docker sets, and no policy of the operator.
func TestDockerPolicy(t *testing.T) {
	doctortest.Exempt(t, "overlayd is uninstalled on the worker")
	s := newSite(t, "ufw")
	const operator = "iptables -I DOCKER-USER -d 192.0.2.254 -p tcp --dport 5432 -j DROP"
	linktest.Must(t, s.host.daemon.Stop()) // which would turn forwarding on again, so that Docker sets no policy
	s.host.Sh("echo 0 >/proc/sys/net/ipv4/ip_forward")
	s.startDocker()
	s.host.startDaemon()
	s.awaitDockerNetworks()
	s.host.Sh("iptables -S FORWARD | grep -x -- '-P FORWARD DROP'; %s", operator)
	needed, closed := s.forwarded()
	s.check("under Docker's policy", needed, closed)
	if fixes := s.fixes(); len(fixes) > 0 {
		t.Errorf("all works, and doctor prints %q", fixes)
	}

	s.host.StopDocker()
	// The daemon restores its jump after a flush, and -X then fails. One transaction leaves no time for that.
	s.host.Sh("iptables-restore --noflush <<<'*filter\n-F\n-X\nCOMMIT'")
	s.startDocker()
	s.host.Sh("%s", operator)
	s.check("after a flush and a restart of Docker", needed, closed)

	linktest.Must(t, s.host.daemon.Stop())
	s.check("without the daemon", []path{needed[0], needed[2]}, closed)
	s.host.startDaemon()

	s.host.Sh("ufw logging off; ufw --force enable")
	rig.Await(t, "ufw to close the paths", func() error { return s.try(false, needed[0], needed[2], needed[3]) })
	s.host.Sh("ufw disable; iptables -P FORWARD DROP")
	s.check("after ufw", needed[:1], closed)

	linktest.Must(t, s.host.daemon.Stop())
	s.host.Sh("overlayctl uninstall")
	if rules := s.host.Sh("iptables -S"); strings.Contains(rules, "OVERLAYD") {
		t.Errorf("uninstall leaves\n%s", rules)
	}
}
