//go:build e2e

package interop

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// These tests run doctor on hosts without overlayd, and then the commands that it prints.

// examine returns the text of `overlayctl doctor --standalone` on a host. A uid other than 0 runs it without root.
func examine(t *testing.T, at place, docker string, uid uint32, args ...string) string {
	t.Helper()
	ctl, err := buildCtl()
	linktest.Must(t, err)
	program, err := os.Open(ctl) // its folder is closed to other users
	linktest.Must(t, err)
	defer program.Close()
	cmd := exec.Command("/proc/self/fd/3", append([]string{"doctor", "--standalone"}, args...)...)
	cmd.ExtraFiles, cmd.Env = []*os.File{program}, append(os.Environ(), "DOCKER_HOST=unix://"+cmp.Or(docker, "/nonexistent"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	var out []byte
	on(t, at, func() error { out, err = cmd.CombinedOutput(); return nil })
	if t.Logf("%s", out); (err != nil) != bytes.HasPrefix(out, []byte("1. Loss")) {
		t.Fatalf("the exit code does not fit: %v", err)
	}
	return string(out)
}

const noFault = "found no fault"

// fixIn returns the commands of the paragraph that has all the words. It leaves out those that would change this machine's
// files. Package firewalls tests these.
func fixIn(t *testing.T, text string, words ...string) string {
	t.Helper()
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(strings.Join(strings.Fields(paragraph), " "), w) }) {
			commands := regexp.MustCompile(`(?m)^ {6}.*`).FindAllString(paragraph, -1)
			return strings.Join(slices.DeleteFunc(commands, regexp.MustCompile(`/etc/|nmcli`).MatchString), "\n")
		}
	}
	t.Fatalf("doctor does not say %q", words)
	return ""
}

// curedBy checks that a download hangs, and that it works after the fix. A connection from before the fix has to survive it.
func curedBy(t *testing.T, client, server place, address string, fix func()) {
	t.Helper()
	var l net.Listener
	on(t, server, func() (err error) { l, err = net.Listen("tcp4", address+":0"); return err })
	defer l.Close()
	open := func() func(size int, wait time.Duration) error {
		var near net.Conn
		on(t, client, func() (err error) { near, err = net.DialTimeout("tcp", l.Addr().String(), time.Minute); return err })
		far, err := l.Accept()
		linktest.Must(t, err)
		t.Cleanup(func() { near.Close(); far.Close() })
		return func(size int, wait time.Duration) error {
			go far.Write(make([]byte, size))
			linktest.Must(t, near.SetDeadline(time.Now().Add(wait)))
			_, err := io.ReadFull(near, make([]byte, size))
			if err != nil { // doctor would report a connection that still hangs
				linktest.Must(t, far.(*net.TCPConn).SetLinger(0), far.Close(), near.Close())
			}
			return err
		}
	}
	old := open()
	if open()(200_000, time.Second) == nil {
		t.Fatal("the download works without the fix")
	}
	fix()
	linktest.Must(t, open()(200_000, linktest.Patience), old(1, linktest.Patience))
}

func singleFrames(sc *lab.Scenario) {
	for i := range sc.Hosts {
		sc.Hosts[i].Offloads = map[string]bool{"tso": false, "tunnel": false}
	}
}

// flannel sets up two hosts as Flannel's VXLAN backend does, and returns a pod on each.
func flannel(t *testing.T) (hosts []*member, l *lab.Lab, pods []place) {
	linktest.Need(t, "ip", "nft", "iptables")
	hosts, l = places(t, lab.IPv4, 2, singleFrames)
	linktest.Lock(t)
	for i, m := range hosts {
		pod := linktest.Named(t, fmt.Sprint("pod", i))
		shell(t, m.host, fmt.Sprintf(`me=%d other=%d pod=%s; sysctl -qw net.ipv4.ip_forward=1
			ip link add flannel.1 up address 02:00:00:00:00:0$me mtu 1450 type vxlan id 1 local %s dev eth0 dstport 8472 nolearning
			ip addr add 10.244.$me.0/32 dev flannel.1; ip route add 10.244.$other.0/24 via 10.244.$other.0 dev flannel.1 onlink
			ip neigh add 10.244.$other.0 dev flannel.1 lladdr 02:00:00:00:00:0$other; bridge fdb add 02:00:00:00:00:0$other dev flannel.1 dst %s
			ip link add cni0 up type bridge; ip addr add 10.244.$me.1/24 dev cni0
			ip link add veth0 up mtu 1450 master cni0 type veth peer name eth0 mtu 1450 netns $pod
			ip -n $pod link set eth0 up; ip -n $pod addr add 10.244.$me.2/24 dev eth0; ip -n $pod route add default via 10.244.$me.1
			iptables -t nat -N FLANNEL-POSTRTG; iptables -t nat -A POSTROUTING -j FLANNEL-POSTRTG
			iptables -t nat -A FLANNEL-POSTRTG -s 10.244.0.0/16 -d 10.244.0.0/16 -j RETURN
			iptables -t nat -A FLANNEL-POSTRTG -s 10.244.0.0/16 ! -d 224.0.0.0/4 -m comment --comment 'flanneld "masq" $(false)' -j MASQUERADE`,
			i, 1-i, pod, m.address(), hosts[1-i].address()))
		ns, err := link.OpenNamespace(pod)
		linktest.Must(t, err)
		t.Cleanup(func() { ns.Close() })
		pods = append(pods, ns)
	}
	return hosts, l, pods
}

func TestDoctorAlonePath(t *testing.T) {
	hosts, l, pods := flannel(t)
	h, peer := hosts[0].host, hosts[1].address()
	fixIn(t, examine(t, h, "", 0, peer), noFault, "carries 1500 bytes", "ping")
	injectFault(t, l.Router(), "fault drop forward ip length gt 1400")
	fixIn(t, examine(t, h, "", 65534, peer), "Left out without root", "carries 1400 bytes", "UDP")
	injectFault(t, l.Router(), "fault drop forward ip protocol icmp")
	text := examine(t, h, "", 0, peer)
	fixIn(t, text, "TCP port 22")
	curedBy(t, pods[0], pods[1], "10.244.1.2", func() { shell(t, h, fixIn(t, text, "1. Loss", "1400 bytes", "flannel.1", "cni0")) })
	fixIn(t, examine(t, h, "", 0, peer), noFault)
}

func TestDoctorAloneSNAT(t *testing.T) {
	hosts, _, pods := flannel(t)
	h := hosts[0].host
	var server net.Listener
	on(t, hosts[1].host, func() (err error) { server, err = net.Listen("tcp4", hosts[1].address()+":0"); return err })
	defer server.Close()
	// Two pods can race only for a port that SNAT keeps. The race itself needs luck, so collide raises the kernel's counter.
	kept := func() (n int) {
		on(t, pods[0], func() error {
			for range 10 {
				near, err := net.Dial("tcp", server.Addr().String())
				if err != nil {
					return err
				}
				far, err := server.Accept()
				if near.Close(); err != nil {
					return err
				}
				if far.Close(); far.RemoteAddr().(*net.TCPAddr).Port == near.LocalAddr().(*net.TCPAddr).Port {
					n++
				}
			}
			return nil
		})
		return n
	}
	fixIn(t, examine(t, h, "", 0), noFault)
	collide(t, hosts[0], hosts[1])
	before := kept()
	shell(t, h, fixIn(t, examine(t, h, "", 0), "insert_failed", "FLANNEL-POSTRTG 2"))
	if after := kept(); before < 9 || after > 1 {
		t.Errorf("of 10 ports, SNAT kept %d before the fix and %d after it", before, after)
	}
	fixIn(t, examine(t, h, "", 0), noFault)
}

// The limit of conntrack is one for the whole machine. So the table overflows, and the fix runs, only in TestDebianKernel's guest.
//
//test:stock
func TestDoctorAloneConntrack(t *testing.T) {
	hosts, _ := places(t, lab.IPv4, 2, nil)
	h := hosts[0].host
	on(t, h, func() error {
		_, err := nft.With(nftables.TableFamilyIPv4, "nat", func(table *nft.Table) (nft.Change, error) {
			return table.Apply(&nft.Ruleset{Chains: []nft.Chain{{
				Chain: nft.BaseChain("POSTROUTING", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource),
				Rules: func(r *nft.Rules) { r.Add("", nft.Device(expr.MetaKeyIIFNAME, "cni0"), []expr.Any{&expr.Masq{}}) },
			}}})
		})
		return err
	})
	if os.Getenv(guestEnv) == "" {
		connections(t, hosts[0])
		fixIn(t, examine(t, h, "", 0), "% full", "% come from 198.18.0.1", "nf_conntrack_max=")
		fixIn(t, examine(t, h, "", 65534), "% full")
		return
	}
	const limit = "/proc/sys/net/netfilter/nf_conntrack_max"
	before, err := os.ReadFile(limit)
	linktest.Must(t, err, os.WriteFile(limit, []byte("100"), 0))
	defer os.WriteFile(limit, before, 0)
	var server net.Listener
	on(t, hosts[1].host, func() (err error) { server, err = net.Listen("tcp4", hosts[1].address()+":5432"); return err })
	defer server.Close()
	// The connections stay open, because the kernel's garbage collector evicts closed ones from a table that is over 95 % full.
	settled(t, "a full table to stop connections", func() (bool, string) {
		err := h.Do(func() error {
			c, err := net.DialTimeout("tcp", server.Addr().String(), 3*time.Second)
			if err == nil {
				t.Cleanup(func() { c.Close() })
			}
			return err
		})
		return err != nil, ""
	})
	fix := fixIn(t, examine(t, h, "", 0), "1. Loss", "go to TCP port 5432")
	if out, err := exec.Command("busybox", strings.Fields(fix)...).CombinedOutput(); err != nil || !dials(h, server.Addr().String(), 3*time.Second) {
		t.Errorf("%s does not help: %v, %s", fix, err, out)
	}
}

// TestDoctorAloneSwarm has two nodes on one subnet with floating IPs. The uplink of the second carries 1450 bytes.
func TestDoctorAloneSwarm(t *testing.T) {
	all, l := places(t, lab.IPv4, 2, func(sc *lab.Scenario) {
		sc.Topology = lab.Bridged
		singleFrames(sc)
		for i := range sc.Hosts {
			sc.Hosts[i].Underlay = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", i+1))}
			sc.Hosts[i].Floating = lab.Address{Addr: netip.MustParseAddr(fmt.Sprint("203.0.113.", i+1))}
		}
	})
	a, b := dockerOn(t, all[0]), dockerOn(t, all[1])
	ask := func(h *dockerHost) string { return examine(t, h.host, h.Socket(), 0) }
	fixIn(t, ask(a), noFault)
	shell(t, b.host, "ip link set eth0 mtu 1450")
	a.docker("swarm", "init", "--advertise-addr", "203.0.113.1")
	b.docker("swarm", "join", "--advertise-addr", "203.0.113.2", "--token", a.docker("swarm", "join-token", "--quiet", "worker"), "203.0.113.1")
	a.docker("network", "create", "--driver", "overlay", "--attachable", "shop")
	a.sleeper("db", "--network", "shop")
	b.sleeper("web", "--network", "shop")
	db, web := a.inside("db", "shop"), b.inside("web", "shop")
	b.reaches("web", db.ip.String())

	curedBy(t, web, db, db.ip.String(), func() {
		curedBy(t, web, a.host, a.address(), func() {
			shell(t, b.host, fixIn(t, ask(b), "carries packets of 1450", "docker_gwbridge", "the Swarm's overlay"))
		})
	})

	shell(t, a.host, fixIn(t, ask(a), "the path to 203.0.113.2", "overlay shop"))

	server := &patient{container: db}
	server.relisten(t, "tcp4", ":5432")
	defer server.listener.Close()
	const noHairpin = "fault drop forward ct status dnat udp dport 4789"
	repair := injectFault(t, l.Router(), noHairpin)
	if dials(web, db.ip.String()+":5432", time.Second) {
		t.Fatal("the overlay does not pass the router")
	}
	repair()
	works := func(after string) {
		if !dials(web, db.ip.String()+":5432", linktest.Patience) {
			t.Fatalf("the overlay fails after %s", after)
		}
	}
	fixes := map[*dockerHost]string{b: fixIn(t, ask(a), "hairpin", "203.0.113.2"), a: fixIn(t, ask(b), "hairpin", "203.0.113.1")}
	for step := range 3 {
		for h, fix := range fixes {
			command := strings.Split(fix, "\n")[step]
			shell(t, h.host, command)
			works(command)
		}
	}
	injectFault(t, l.Router(), noHairpin)
	works("the router has stopped the hairpin")
	// NAT treats the checksums of GSO packets and of single ones differently.
	_, err := load.TCP(t.Context(), load.TCPConfig{From: web, To: db, Address: db.ip, Direction: load.Both, Bytes: 1 << 20, Verify: true})
	linktest.Must(t, err)
	for _, h := range []*dockerHost{a, b} { // the flows of earlier probes still take the hairpin
		on(t, h.host, func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) })
	}
	fixIn(t, ask(a), noFault)
	fixIn(t, ask(b), noFault)
}
