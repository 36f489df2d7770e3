//go:build e2e

package nodebench

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	bpflink "github.com/cilium/ebpf/link"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/vtep/link"
)

// glance is the shortest run that still shows whether traffic flows.
const glance = "--rounds 1 --duration 200ms --warmup 50ms --rate 20M "

// plainHosts starts the lab without daemons. The containers have no interfaces. change may be nil.
func plainHosts(t testing.TB, change func(*testbed.Scenario)) *lab {
	return up(t, func(sc *testbed.Scenario) {
		sc.Networks = nil
		for i := range sc.Hosts {
			sc.Hosts[i].Cluster = ""
		}
		if change != nil {
			change(sc)
		}
	})
}

func overIPv6(sc *testbed.Scenario) {
	for i := range sc.Hosts {
		sc.Hosts[i].Underlay = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("2001:db8:%d::1/64", i+1))}
	}
}

// listener is "bench --listen" on h2.
type listener struct {
	process
	command string // the arguments that it has printed
}

func (l *lab) awaitText(p process, pattern string) (match []string) {
	l.t.Helper()
	l.awaitFor(5*time.Minute, func() string { // the set-up is slow under emulation
		match = regexp.MustCompile(pattern).FindStringSubmatch(p.text())
		if match == nil {
			return fmt.Sprintf("%v has not printed %q:\n%s", p.Args, pattern, p.text())
		}
		return ""
	})
	return match
}

func (l *lab) plainCtl(host, args string) process {
	return l.start(host, append([]string{l.overlayctl}, strings.Fields(args)...)...)
}

func (l *lab) listen(flags string) listener {
	l.t.Helper()
	p := l.plainCtl("h2", "bench --listen "+flags)
	return listener{p, l.awaitText(p, `(?m)^overlayctl (.*)\n`)[1] + " "}
}

// measure runs the listener's command on h1.
func (l *lab) measure(to listener, flags string) *report.Report {
	l.t.Helper()
	path := filepath.Join(l.Dir(), "bench.json")
	l.finish(l.plainCtl("h1", to.command+flags+" --json "+path), 0, "round 1")
	return l.read(path)
}

// state returns all that a benchmark could leave on a host.
func (l *lab) state(host string) string {
	l.t.Helper()
	var parts []string
	for _, command := range []string{
		"ip -br link", "ip -4 route show table all", "ip rule", "tc qdisc", "tc filter show dev eth0 ingress", "nft -s list ruleset",
		"ss -Hlntu", "cat /proc/sys/net/ipv4/ip_forward",
	} {
		parts = append(parts, l.run(host, command))
	}
	must(l.t, l.Host(host).Do(func() error {
		uplink, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		if found, noTCX := bpflink.QueryPrograms(bpflink.QueryOptions{Target: uplink.Index, Attach: ebpf.AttachTCXIngress}); noTCX == nil {
			parts = append(parts, fmt.Sprint("tcx ", found.Programs))
		}
		for f := range nsfile.OfProcesses() {
			name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", f.PID))
			if f.Inode == nsfile.Inode(osthread.NetworkPath) && strings.HasPrefix(string(name), "overlay") {
				parts = append(parts, "process "+string(name))
			}
		}
		id, err := link.NamespaceID()
		if err != nil {
			return err
		}
		sandboxes, err := link.Sandboxes(id)
		parts = append(parts, fmt.Sprint("sandboxes ", sandboxes))
		return err
	}))
	return strings.Join(parts, "\n")
}

// remember returns a function that waits until both hosts are as they are now.
func (l *lab) remember() (awaitSame func()) {
	before := map[string]string{"h1": l.state("h1"), "h2": l.state("h2")}
	return func() {
		l.t.Helper()
		for host, want := range before {
			l.await(func() string {
				if got := l.state(host); got != want {
					return fmt.Sprintf("%s has changed from\n%s\nto\n%s", host, want, got)
				}
				return ""
			})
		}
	}
}

// loadTunnelModules does so before a test remembers the hosts, because some modules add devices to every namespace. The two hosts
// also share a kernel, and would otherwise both load a module at once.
func (l *lab) loadTunnelModules() {
	for i, kind := range []string{
		"bridge", "wireguard", "geneve id 1 remote 192.0.2.99", "gre remote 192.0.2.99", "ipip remote 192.0.2.99", "ip6gre remote 2001:db8::99",
	} {
		_ = l.start("router", strings.Fields(fmt.Sprintf("ip link add test%d type %s", i, kind))...).Wait() // the kernel may lack it
	}
}

// wantContenders checks that these were measured, and that each other one has a warning.
func wantContenders(t *testing.T, r *report.Report, workload, metric string, names ...string) {
	t.Helper()
	for _, name := range names {
		if res := r.Result(name, workload, metric); res == nil || res.Median <= 0 {
			t.Errorf("%s has no %s in %s; warnings: %q", name, metric, workload, r.Warnings)
		}
	}
	for _, name := range []string{"underlay", "kernel", "overlayd", "userspace", "encrypted", "geneve", "gre", "ipip", "wireguard"} {
		measured := slices.ContainsFunc(r.Contenders, func(c report.Contender) bool { return c.Name == name })
		if measured == (warningAbout(r, name) != "") {
			t.Errorf("%s: measured is %v, with the warnings %q", name, measured, r.Warnings)
		}
	}
}

// warningAbout returns why a contender was left out, or "".
func warningAbout(r *report.Report, name string) string {
	for _, w := range r.Warnings {
		names, why, _ := strings.Cut(strings.TrimPrefix(w, "left out "), ": ")
		if slices.Contains(strings.Split(names, ", "), name) {
			return why
		}
	}
	return ""
}

// received returns the bytes that a device has received.
func (l *lab) received(place, device string) (bytes int) {
	l.t.Helper()
	match := regexp.MustCompile(`(?m)^\s*` + device + `:\s*(\d+)`).FindStringSubmatch(l.run(place, "cat /proc/net/dev"))
	_, err := fmt.Sscan(match[1], &bytes)
	must(l.t, err)
	return bytes
}
