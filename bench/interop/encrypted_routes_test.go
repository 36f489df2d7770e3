//go:build e2e

package interop

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestEncryptedSubnetRoutes follows a worker's routes for an encrypted subnet through the life of the network.
func TestEncryptedSubnetRoutes(t *testing.T) {
	linktest.Need(t, "ip", "unshare")
	all, _ := members(t, lab.IPv4, 2, nil)
	join(t, all, 1)
	manager, h := all[0], all[1]
	try := func(name string, args ...string) (string, error) {
		var out []byte
		err := h.host.Do(func() (err error) { out, err = exec.Command(name, args...).CombinedOutput(); return err })
		return string(out), err
	}
	ip := func(line string) string {
		t.Helper()
		out, err := try("ip", strings.Fields(line)...)
		if err != nil {
			t.Fatalf("ip %s: %v: %s", line, err, out)
		}
		return out
	}
	// A bridge such as docker_gwbridge, and a default route of IPv6.
	on(t, h.host, func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
	for _, line := range []string{
		"link add gw0 type veth peer name gw1", "link set gw0 up", "link set gw1 up", "addr add 172.18.0.1/16 dev gw0",
	} {
		ip(line)
	}
	on(t, h.host, func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/gw1/disable_ipv6", []byte("0"), 0) })
	ip("addr add 2001:db8:9::1/64 dev gw1 nodad")
	ip("-6 route add default dev gw1")
	rules := func() string { return ip("rule") + ip("-6 rule") }
	before := rules()

	// blocked says whether the host refuses to send to an address.
	blocked := func(to string) bool {
		err := h.host.Do(func() error {
			c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(to), 9)))
			if err == nil {
				c.Close()
			}
			return err
		})
		if err != nil && !errors.Is(err, unix.EHOSTUNREACH) {
			t.Fatalf("to %s: %v", to, err)
		}
		return err != nil
	}
	state := func(want bool) (bool, string) {
		_, err := try("ip", strings.Fields("route get 10.42.0.50 from 172.18.0.2 iif gw0")...)
		four, six, forwarded := blocked("10.42.0.50"), blocked("fd00:42::50"), err != nil
		return four == want && six == want && forwarded == want, fmt.Sprintf("blocked: IPv4 %v, IPv6 %v, forwarded %v\n%s", four, six, forwarded, rules())
	}
	await := func(when string, want bool) {
		t.Helper()
		settled(t, "the routes "+when, func() (bool, string) { return state(want) })
	}
	now := func(when string, want bool) {
		t.Helper()
		if ok, is := state(want); !ok {
			t.Fatalf("%s: %s", when, is)
		}
	}
	gone := func(when string) {
		t.Helper()
		settled(t, "nothing to be left "+when, func() (bool, string) {
			left := ip("route show table all type unreachable") + ip("-6 route show table all type unreachable")
			return left == "" && rules() == before, left + rules()
		})
	}
	reboot := func() {
		for _, family := range []string{"-4", "-6"} {
			ip(family + " route flush table 110999")
			ip(family + " rule del priority 32765")
			ip(family + " rule del priority 32765")
		}
		now("after a reboot", false)
	}
	create := func() {
		h.ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd00:42::/64", "--encrypted")
	}

	manager.ctl("network", "create", "plain", "--subnet", "10.43.0.0/24")
	create()
	await("of a new network", true)
	if blocked("10.43.0.50") {
		t.Error("an unencrypted subnet is blocked")
	}
	installed := rules()
	for _, line := range []string{"route flush table 110999", "-6 route flush table 110999", "rule del priority 32765 table main", "-6 rule del table 110999"} {
		ip(line)
		await("after ip "+line, true)
		settled(t, "the order of the rules", func() (bool, string) { return rules() == installed, rules() })
	}
	for route, want := range map[string]bool{"10.0.0.0/8 dev gw0": false, "10.42.0.0/24 via 172.18.0.9": false, "0.0.0.0/1 dev gw0": true, "10.0.0.0/7 dev gw0": true} {
		ip("route add " + route)
		if got := blocked("10.42.0.50"); got != want {
			t.Errorf("with the route %s: blocked is %v", route, got)
		}
		ip("route del " + route)
	}

	// The host reaches the network while it has a container there.
	attach(t, all[1:])
	settled(t, "the route into the network", func() (bool, string) {
		out, _ := try("ip", "route", "get", "10.42.0.50")
		return strings.Contains(out, "dev ovh-"), out
	})
	h.ctl("endpoint", "rm", network, "web1")
	h.ctl("network", "rm", network)
	gone("of a removed network")
	create()
	await("of the same subnets again", true)

	saved := func() (bool, string) {
		copied, err := controlplane.ReadCopy(h.dir)
		return err == nil && copied.NetworkByName(network) != nil, fmt.Sprint(err)
	}
	settled(t, "the copy on disk to have the network", saved)
	h.daemon.terminate(t)
	now("while the daemon is stopped", true)
	manager.daemon.terminate(t)
	empty := filepath.Join(t.TempDir(), "overlayd.yaml")
	if err := os.WriteFile(empty, []byte("log: info\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	reboot()
	if out, err := try(program(t), "--routes-only", "--config", empty, "--data-dir", h.dir); err != nil {
		t.Fatalf("--routes-only: %v: %s", err, out)
	}
	now("early in the boot", true)
	reboot()
	h.start()
	now("when the daemon is ready, without a manager", true)
	h.daemon.terminate(t)
	if err := os.Remove(filepath.Join(h.dir, "copy.pb")); err != nil {
		t.Fatal(err)
	}
	h.start()
	now("without a copy of the state", true)
	manager.start()
	settled(t, "the copy to have the network again", saved)
	h.daemon.terminate(t)
	h.uninstall(t)
	gone("after uninstall")
	h.start()
	now("after a new installation", true)
	h.ctl("leave", "--force")
	gone("after leave")
}
