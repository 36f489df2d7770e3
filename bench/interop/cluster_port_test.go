//go:build e2e

package interop

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// occupy binds a UDP port of the host until the test ends, or until the result is called.
func (m *member) occupy(port uint16) (release func() error) {
	m.t.Helper()
	on(m.t, m.host, func() error {
		release = linktest.UDP(m.t, netip.AddrPortFrom(m.host.Underlay()[0].Addr(), port)).Close
		return nil
	})
	return release
}

// joining returns the command line by which m joins the cluster of a manager as a worker.
func (m *member) joining(manager *member) []string {
	token := strings.TrimSpace(manager.ctl("token", "show", "worker", "--quiet"))
	return []string{"join", "--token", token, "--name", m.host.Name(), "--advertise", m.address(), manager.address()}
}

// reconfigure restarts the daemon with these lines in its configuration file.
func (m *member) reconfigure(r release, more string) {
	m.t.Helper()
	m.more = more
	m.replace(r)
}

// storesNothing expects that the host is in no cluster, and has no trace of one on its disk.
func (m *member) storesNothing() {
	m.t.Helper()
	m.refuses([]string{"in no cluster"}, "node", "ls")
	if left, err := os.ReadDir(m.dir); err != nil || len(left) > 0 {
		m.t.Errorf("%s has stored %v (%v)", m.host.Name(), left, err)
	}
}

// listens waits until the daemon forwards on a UDP port, and has exempted it from conntrack.
func (m *member) listens(port int) {
	m.t.Helper()
	settled(m.t, fmt.Sprint(m.host.Name(), " to use port ", port), func() (bool, string) {
		status, rules := m.ctl("status"), shellIn(m.t, m.host, "nft list ruleset")
		return strings.Contains(status, fmt.Sprint(m.address(), ", UDP port ", port)) && strings.Contains(rules, fmt.Sprint("dport ", port)), status + rules
	})
}

// createVNI creates a network and returns its VNI.
func (m *member) createVNI(name string, more ...string) int {
	m.t.Helper()
	var out struct{ Network struct{ Vni int } }
	linktest.Must(m.t, json.Unmarshal([]byte(m.ctl(append([]string{"network", "create", name, "-o", "json"}, more...)...)), &out))
	return out.Network.Vni
}

const port4790 = "underlay:\n  port: 4790\n"

// TestClusterPort creates a cluster on another port because the default one is taken. Hosts take that port from the
// cluster or from its backup, and keep it across a restart. Hosts that cannot use it are refused.
func TestClusterPort(t *testing.T) {
	root(t)
	linktest.Need(t, "ip", "nft")
	all, _ := members(t, lab.IPv4, 3, nil)
	h1, h2, h3 := all[0], all[1], all[2]
	init := []string{"init", "--name", "h1", "--advertise", h1.address()}

	shellIn(t, h1.host, "ip link add cilium_vxlan type vxlan external dstport 4789; ip link set cilium_vxlan up")
	h1.refuses([]string{"UDP port 4789", "Cilium", "`overlayctl init --vxlan-port 4790`"}, init...)
	h1.refuses([]string{"7790", "gossip port"}, append(init, "--vxlan-port", "7790")...)
	h1.refuses([]string{"70000 is out of range"}, append(init, "--vxlan-port", "70000")...)
	h1.storesNothing()
	h1.ctl(append(init, "--vxlan-port", "4790")...)

	free := h2.occupy(4790)
	h2.refuses([]string{"the cluster's VXLAN port", "4790", fmt.Sprint("process ", os.Getpid())}, h2.joining(h1)...)
	h2.storesNothing()
	linktest.Must(t, free())
	h2.occupy(4789) // the default port does not matter
	h2.ctl(h2.joining(h1)...)

	h3.reconfigure(release{}, "underlay:\n  port: 4789\n")
	h3.refuses([]string{"the cluster uses UDP port 4790", "set underlay.port to 4790"}, h3.joining(h1)...)
	h3.refuses([]string{"underlay.port to 4789"}, "init", "--advertise", h3.address(), "--vxlan-port", "4790")
	h3.reconfigure(release{}, fmt.Sprintf("networks:\n  - {name: own, vni: 7, device: own0, peers: [%s]}\n", h2.address()))
	h3.refuses([]string{"networks of the configuration file use UDP port 4789", "set underlay.port to 4790"}, h3.joining(h1)...)
	h3.refuses([]string{"in no cluster"}, "node", "ls")
	if nodes := h1.ctl("node", "ls", "--quiet"); len(lines(nodes)) != 2 {
		t.Errorf("a host that was refused is a node:\n%s", nodes)
	}

	if vni := h2.createVNI(network, "--subnet", "10.42.0.0/24"); vni != 4096 {
		t.Errorf("nothing else uses the cluster's port, and the first VNI is %d", vni)
	}
	containers := attach(t, all[:2])
	meet(t, containers)
	for _, m := range all[:2] {
		m.listens(4790)
		m.replace(release{})
		m.listens(4790)
	}
	meet(t, containers)

	backup := filepath.Join(t.TempDir(), "backup")
	h1.led("")
	h1.ctl("backup", backup)
	h1.kill()
	h2.kill()
	h3.reconfigure(release{}, "")
	h3.ctl("restore", backup)
	h3.listens(4790)

	// The port goes with the membership.
	h3.ctl("leave", "--destroy-cluster")
	h3.ctl("init", "--advertise", h3.address())
	h3.listens(4789)
}

// TestClusterPortWithSecondRelease mixes releases in clusters on another port than the default one. No host ends up on
// the wrong port without a message.
func TestClusterPortWithSecondRelease(t *testing.T) {
	root(t)
	linktest.Need(t, "ip", "nft")
	old, err := buildSecond()
	linktest.Must(t, err)
	now := release{}

	t.Run("new manager", func(t *testing.T) {
		all, _ := places(t, lab.IPv4, 3, nil)
		h1, h2, h3 := all[0], all[1], all[2]
		h2.release = release{overlayd: old.overlayd}
		for _, m := range all {
			m.start()
		}
		h2.refuses([]string{"older release", "--vxlan-port"}, "init", "--advertise", h2.address(), "--vxlan-port", "4790")
		h2.ctl("leave", "--destroy-cluster")

		// A cluster that this release creates has a version that the older one cannot join.
		h1.reconfigure(old, port4790)
		h1.ctl("init", "--name", "h1", "--advertise", h1.address())
		h1.reconfigure(now, port4790)
		h1.led("")
		h3.ctl(h3.joining(h1)...)
		h2.refuses([]string{"the cluster uses UDP port 4790", "set underlay.port to 4790"}, h2.joining(h1)...)
		h2.reconfigure(old, port4790)
		h2.ctl(h2.joining(h1)...)
		h1.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
		containers := attach(t, all)
		meet(t, containers)

		// A downgrade works only after the configuration has the port.
		h3.reconfigure(old, "")
		h3.refuses([]string{"node.json is of a newer release"}, "node", "ls")
		h3.reconfigure(now, port4790)
		h3.replace(old)
		h3.led("")
		meet(t, containers)
	})

	t.Run("old manager", func(t *testing.T) {
		all, _ := places(t, lab.IPv4, 3, nil)
		h1, h2, h3 := all[0], all[1], all[2]
		h1.release = old
		for _, m := range all {
			m.start()
		}
		h1.ctl("init", "--name", "h1", "--advertise", h1.address())
		free := h2.occupy(4789)
		h2.refuses([]string{"UDP port 4789", fmt.Sprint("process ", os.Getpid())}, h2.joining(h1)...)
		h2.storesNothing()
		linktest.Must(t, free())

		// The old manager admits a host on any port.
		h2.reconfigure(now, port4790)
		h2.ctl(h2.joining(h1)...)
		settled(t, "doctor to name both ports", func() (bool, string) {
			findings, _ := h2.doctor()
			return slices.ContainsFunc(findings, func(f finding) bool {
				return strings.Contains(f.Problem, "different UDP ports for VXLAN: 4789 and 4790")
			}), fmt.Sprint(findings)
		})

		// The configuration counts, and not the port with which the manager has joined.
		h1.reconfigure(now, port4790)
		h1.led("")
		h3.ctl(h3.joining(h1)...)
		h1.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
		meet(t, attach(t, all))
	})
}

// TestVNIsBesideKernelDevices creates networks while a kernel VXLAN device has a VNI on the cluster's port. The device
// stays down, so the test does not depend on sharing the port.
func TestVNIsBesideKernelDevices(t *testing.T) {
	root(t)
	linktest.Need(t, "ip")
	all, _ := members(t, lab.IPv4, 2, nil)
	leader, worker := all[0], all[1]
	join(t, all, 1)
	shellIn(t, leader.host, "ip link add elsewhere type vxlan id 4096 dstport 8472")
	if vni := worker.createVNI("first"); vni != 4096 {
		t.Errorf("the first VNI is %d", vni)
	}
	for _, m := range all {
		shellIn(t, m.host, "ip link add vx0 type vxlan id 4097 dstport 4789")
		if vni := worker.createVNI("beside-" + m.host.Name()); vni < 10_000_000 {
			t.Errorf("a device on %s has the port, and the VNI is %d", m.host.Name(), vni)
		}
		shellIn(t, m.host, "ip link del vx0")
	}
	if vni := worker.createVNI("second"); vni != 4097 {
		t.Errorf("the devices are gone, and the VNI is %d", vni)
	}

	shellIn(t, worker.host, "ip link add vx0 type vxlan id 42 dstport 4789")
	for vni, warns := range map[string]bool{"42": true, "43": false} {
		_, errs, code := worker.try("network", "create", "vni"+vni, "--vni", vni)
		if code != 0 || strings.Contains(errs, "vxlan device vx0 also uses VNI 42 on UDP port 4789") != warns {
			t.Errorf("--vni %s: exit code %d, %q", vni, code, errs)
		}
	}
}
