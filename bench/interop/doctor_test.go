//go:build e2e

package interop

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// finding is one problem reported by overlayctl doctor.
type finding struct{ Weight, Check, Problem, Effect, Remedy, Node string }

// doctor returns what overlayctl doctor says, and its exit code.
func (m *member) doctor(args ...string) (findings []finding, code int) {
	m.t.Helper()
	out, errs, code := m.try(append([]string{"doctor", "-o", "json"}, args...)...)
	var res struct{ Findings []finding }
	if err := json.Unmarshal([]byte(out), &res); err != nil {
		m.t.Fatalf("%v: %s%s", err, out, errs)
	}
	return res.Findings, code
}

// sound waits until doctor reports no findings.
func (m *member) sound(args ...string) {
	m.t.Helper()
	settled(m.t, "the doctor to find nothing on "+m.host.Name(), func() (bool, string) {
		got, code := m.doctor(args...)
		return len(got) == 0 && code == 0, fmt.Sprintf("%d, %+v", code, got)
	})
}

// shell runs a script in a namespace.
func shell(t *testing.T, at place, script string) {
	t.Helper()
	on(t, at, func() error {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	})
}

// fault is a real failure that the test injects and removes.
type fault struct {
	check     string // what the doctor calls it
	on        *member
	put, take func()
	lasts     bool // doctor keeps reporting it for a while after the fix
}

// number is what may change in a finding from one moment to the next.
var number = regexp.MustCompile(`\d+`)

// TestDoctor injects faults into a healthy cluster one by one. Each must be the first finding, also in overlayctl
// status, and must clear when fixed.
func TestDoctor(t *testing.T) {
	doctortest.Exempt(t, "the findings for the last faults outlast their repair")
	linktest.Need(t, "ip", "nft", "iptables")
	all, l := places(t, lab.IPv4, 3, nil)
	small := all[0].dir // the manager has a disk of its own
	if err := unix.Mount("small", small, "tmpfs", 0, "size=80m,mode=700"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(small, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	h1, h2, spare := all[0], all[1], all[2]
	h1.start()
	h2.start()
	join(t, all[:2], 1)
	h1.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	containers := attach(t, all[:2])
	meet(t, containers)
	h1.sound("--cluster")
	if out, _, code := h1.try("doctor", "--cluster"); code != 0 || out != "Nothing is wrong on n1, n2.\n" {
		t.Errorf("all is well, and it says %d, %s", code, out)
	}

	router := l.Router()
	at := func(p place, script string) func() { return func() { t.Helper(); shell(t, p, script) } }
	hop := func(size mtu.UnderlayMTU) func() {
		return func() {
			if err := l.SetHopMTU(size); err != nil {
				t.Fatal(err)
			}
		}
	}
	drop := func(rules ...string) func() {
		return at(router, "nft 'table inet fault { chain forward { type filter hook forward priority 0; "+strings.Join(rules, "; ")+"; }; "+
			"chain output { type filter hook output priority 0; }; }'")
	}
	pass := at(router, "nft delete table inet fault")
	var taken net.PacketConn
	faults := []fault{
		{check: "bridge_wide", on: h1, put: at(h1.host, "ip link add docker0 mtu 9000 type bridge; ip addr add 203.0.113.129/25 dev docker0; ip link set docker0 up"),
			take: at(h1.host, "ip link del docker0")},
		{check: "masquerade", on: h1, put: at(h1.host, "nft 'table ip fault { chain out { type nat hook postrouting priority 100; ip saddr 203.0.113.128/25 masquerade; }; }'"),
			take: at(h1.host, "nft delete table ip fault")},
		{check: "firewall_forward", on: h1, put: at(h1.host, "iptables -P FORWARD DROP"), take: at(h1.host, "iptables -P FORWARD ACCEPT")},
		{check: "path_narrow", on: h1, put: hop(1400), take: hop(0)},
		{check: "icmp_filtered", on: h1, put: func() {
			shell(t, router, "nft 'table inet fault { chain output { type filter hook output priority 0; icmp type destination-unreachable drop; }; }'")
			hop(1300)()
		}, take: func() { hop(0)(); pass() }},
		{check: "vxlan_port", on: h1, put: drop("udp dport 4789 drop"), take: pass},
		{check: "vxlan_eaten", on: h1, put: drop("udp dport 4789 @th,64,8 0x08 drop"), take: pass},
		{check: "managers", on: h2, put: drop("tcp dport 7789 drop", "tcp sport 7789 drop"), take: pass},
		{check: "rp_filter", on: h2, put: func() {
			// Make h2's routing asymmetric.
			shell(t, router, fmt.Sprintf("ip link add second type veth peer name eth1 netns %d; ip link set second up", h2.daemon.cmd.Process.Pid))
			shell(t, h2.host, "sysctl -qw net.ipv4.conf.eth1.rp_filter=1; ip link set eth1 up")
			shell(t, router, fmt.Sprintf("ip neigh replace %[1]s dev second nud permanent lladdr %[2]s; ip route replace %[1]s/32 dev second", h2.address(), mac(t, h2, "eth1")))
		}, take: at(router, "ip link del second")},
		{check: "disk", on: h1, put: func() {
			if err := os.WriteFile(filepath.Join(small, "filler"), make([]byte, 24<<20), 0o600); err != nil {
				t.Fatal(err)
			}
		}, take: func() { os.Remove(filepath.Join(small, "filler")) }},
		{check: "conntrack_full", on: h2, put: func() { connections(t, h2) }, take: func() {
			on(t, h2.host, func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) })
		}},
		{check: "not_forwarding", on: h2, put: func() {
			h2.kill()
			settled(t, "the kernel to free the port", func() (bool, string) {
				var err error
				on(t, h2.host, func() error {
					taken, err = net.ListenPacket("udp4", netip.AddrPortFrom(netip.IPv4Unspecified(), header.VXLANPort).String())
					return nil
				})
				return err == nil, fmt.Sprint(err)
			})
			h2.start()
		}, take: func() { taken.Close() }},
		{check: "conntrack_collided", on: h1, lasts: true, put: func() { collide(t, h1, h2) }, take: at(h1.host, "nft delete table ip fault")},
	}
	if os.Getenv(soakEnv) != "" {
		offload := func(on bool) {
			if err := l.SetOffloads(h2.host.Name(), map[string]bool{"checksum": on}); err != nil {
				t.Fatal(err)
			}
		}
		leave := func() {}
		faults = append(faults,
			// All hosts of this machine share the table.
			fault{check: "neighbors_full", on: h2, put: func() { leave = crowd(t, h2) }, take: func() { leave() }},
			fault{check: "checksum", on: h1, lasts: true, put: func() {
				offload(false) // otherwise the checksum is never verified
				drop("ip daddr " + h1.address() + " udp dport 4789 udp checksum set 0xbad")()
			}, take: func() { pass(); offload(true) }},
			fault{check: "node_copied", on: spare, lasts: true, put: func() {
				shell(t, spare.host, "cp -a "+h2.dir+"/. "+spare.dir)
				spare.start()
			}, take: func() {}})
	}
	for _, f := range faults {
		t.Run(f.check, func(t *testing.T) {
			begin := time.Now()
			f.put()
			var first finding
			settled(t, "the fault to be the first finding", func() (bool, string) {
				got, code := f.on.doctor()
				if len(got) == 0 {
					return false, "it finds nothing"
				}
				first = got[0]
				return first.Check == f.check && (code == 1) == (first.Weight == "loss"), fmt.Sprintf("%d, %+v", code, got)
			})
			found := time.Since(begin)
			if f.check == "managers" { // status does not probe the control port
				first.Problem = "no manager answers"
			}
			if text := f.on.ctl("status"); !strings.Contains(number.ReplaceAllString(text, "N"), number.ReplaceAllString(first.Problem, "N")) {
				t.Errorf("overlayctl status does not say %q:\n%s", first.Problem, text)
			}
			f.take()
			if !f.lasts {
				f.on.sound()
			}
			t.Logf("found after %.1f s, over after %.1f s: %+v", found.Seconds(), time.Since(begin).Seconds(), first)
		})
		if t.Failed() {
			return // what is left of it would be found next
		}
	}
}

// mac is the address of a device of a host.
func mac(t *testing.T, m *member, device string) (address string) {
	t.Helper()
	on(t, m.host, func() error {
		i, err := net.InterfaceByName(device)
		if err == nil {
			address = i.HardwareAddr.String()
		}
		return err
	})
	return address
}

// connections fills a host's conntrack table with unanswered UDP flows.
func connections(t *testing.T, m *member) {
	t.Helper()
	shell(t, m.host, "sysctl -qw net.netfilter.nf_conntrack_udp_timeout=3600") // a busy machine may take longer to fill it than 30 s
	shell(t, m.host, "ip link add nobody type veth peer name nobody2; ip link set nobody arp off; ip addr add 198.18.0.1/15 dev nobody; ip link set nobody up; ip link set nobody2 up")
	defer shell(t, m.host, "ip link del nobody")
	on(t, m.host, func() error {
		left := hostnet.ReadTracking().Limit * 9 / 10
		c, err := net.ListenUDP("udp4", nil)
		if err != nil {
			return err
		}
		defer c.Close()
		to := netip.MustParseAddr("198.18.0.2")
		for port := uint16(10000); left > 0; left-- {
			if _, err := c.WriteToUDPAddrPort([]byte{0}, netip.AddrPortFrom(to, port)); err != nil {
				return err
			}
			if port++; port == 60000 {
				port, to = 10000, to.Next()
			}
		}
		return nil
	})
}

// collide SNATs two connections to the same port, so that the second one's first packet is dropped.
func collide(t *testing.T, m, server *member) {
	t.Helper()
	const port = 7000
	shell(t, m.host, fmt.Sprintf("ip addr add 198.18.1.1/32 dev lo; ip addr add 198.18.1.2/32 dev lo; "+
		"nft 'table ip fault { chain out { type nat hook postrouting priority 100; ip saddr 198.18.1.0/24 ip protocol tcp snat to %s:%d; }; }'", m.address(), port))
	var ln net.Listener
	on(t, server.host, func() (err error) { ln, err = net.Listen("tcp4", server.address()+":0"); return err })
	t.Cleanup(func() { ln.Close() })
	on(t, m.host, func() error {
		for i, a := range []string{"198.18.1.1", "198.18.1.2"} {
			d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(a), Port: port}}
			if i > 0 {
				d.Timeout = 100 * time.Millisecond // nothing comes of it
			}
			c, err := d.Dial("tcp4", ln.Addr().String())
			if (err == nil) != (i == 0) {
				return fmt.Errorf("connection %d: %v", i, err)
			}
			if err == nil {
				t.Cleanup(func() { c.Close() })
			}
		}
		return nil
	})
}

// crowd keeps the neighbour table nearly full until leave is called. The entries stay reachable, because the kernel evicts stale ones
// after 5 seconds, and a large table takes longer than that to fill.
func crowd(t *testing.T, m *member) (leave func()) {
	t.Helper()
	shell(t, m.host, `ip link add crowd type veth peer name crowd2; ip link set crowd up; ip link set crowd2 up
		ip ntable change name arp_cache dev crowd base_reachable 3600000`)
	on(t, m.host, func() error {
		dev, err := netlink.LinkByName("crowd")
		if err != nil {
			return err
		}
		tables, err := hostfacts.ReadNeighbors()
		if err != nil {
			return err
		}
		h, err := netlink.NewHandle(unix.NETLINK_ROUTE) // a socket for each entry is too slow for a large table
		if err != nil {
			return err
		}
		defer h.Close()
		most := 0
		for _, n := range tables {
			if n.Name == "arp_cache" {
				most = int(n.Limit) * 9 / 10
			}
		}
		a := netip.MustParseAddr("198.18.2.1")
		for range most {
			if err := h.NeighSet(&netlink.Neigh{
				LinkIndex: dev.Attrs().Index, State: netlink.NUD_REACHABLE, IP: a.AsSlice(), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 1, 0},
			}); err != nil {
				return err
			}
			a = a.Next()
		}
		return nil
	})
	return func() { shell(t, m.host, "ip link del crowd") }
}

// A container that is alone on its network still has a gateway to check.
func TestDoctorWrongGatewayMAC(t *testing.T) {
	linktest.Need(t, "ip")
	hosts, _ := members(t, lab.IPv4, 1, nil)
	join(t, hosts, 1)
	h := hosts[0]
	h.ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd42::/64")
	container := attach(t, hosts)[0]
	for _, family := range []string{"-4", "-6"} {
		gateway := "$(ip " + family + " route show default | cut -d' ' -f3) dev eth0"
		shell(t, container, "ip neigh replace "+gateway+" lladdr 02:00:00:00:00:99 nud permanent")
		settled(t, "the finding for "+family, func() (bool, string) {
			found, _ := h.doctor()
			return len(found) == 1 && strings.Contains(found[0].Problem, "its gateway: sends it to the MAC address 02:"), fmt.Sprint(found)
		})
		shell(t, container, "ip neigh del "+gateway)
		h.sound()
	}
}
