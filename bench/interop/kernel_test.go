//go:build e2e

package interop

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/safchain/ethtool"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestKernelForwarding checks everything of the fast path that depends on the kernel, for both families inside and outside.
//
//test:stock
func TestKernelForwarding(t *testing.T) {
	configs := map[string]string{"default": "", "classic": "disable: [tcx]\n"}
	if os.Getenv(guestEnv) != "" { // Debian 12's kernel has only the classic hooks
		delete(configs, "classic")
	}
	for name, config := range configs {
		for _, outer := range outerFamilies {
			t.Run(name+"/"+string(outer), func(t *testing.T) {
				d := newDuo(t, outer, func(d *duo) {
					d.manager.more, d.worker.more = config, config
					addKernelVXLAN(t, d.worker, d.manager, "eth0", 2) // before the daemon
				})
				addKernelVXLAN(t, d.manager, d.worker, "eth0", 1) // after the daemon
				tcx := d.checkFeatures(t, config != "")
				d.awaitFastPath(t)
				for _, a := range d.plain[1].addresses(t) {
					t.Run("TCP over "+inside(a), func(t *testing.T) { d.joinedBulk(t, a) })
					t.Run("UDP GSO over "+inside(a), func(t *testing.T) { sendsSegments(t, d.plain[0], d.plain[1], a) })
				}
				t.Run("router", d.routesOn)
				shared := func(t *testing.T) {
					bulk(t, d.manager.host, d.worker.host, netip.MustParseAddr("10.7.0.2"))
				}
				t.Run("shared port", shared)

				d.encrypt(t)
				t.Run("encrypted", func(t *testing.T) {
					for _, a := range d.vault[1].addresses(t) {
						bulk(t, d.vault[0], d.vault[1], a)
						sendsSegments(t, d.vault[0], d.vault[1], a)
					}
					if out, in := d.worker.fastBytes(t, "vault"); out+in > 0 {
						t.Errorf("the kernel has forwarded %d bytes out and %d in", out, in)
					}
				})

				fresh := d.add(t, network)
				d.awaitFastPath(t)
				before := d.worker.programs(t)
				// A tcx program at the TAP of a sandbox would slow down a stop.
				if slices.ContainsFunc(before, func(h hooked) bool { return strings.HasPrefix(h.hook, "tcx") != (tcx && h.device != "tap0") }) {
					t.Errorf("tcx is on: %v; the programs are at %v", tcx, before)
				}
				d.worker.kill()
				t.Run("killed", func(t *testing.T) {
					d.talksAlone(t, fresh)
					shared(t)
				})
				d.worker.start()
				d.awaitFastPath(t)
				d.worker.awaitPrograms(t, "the restart", before)
				if name == "default" {
					t.Run("pods", d.reachesPods)
				}
			})
		}
	}
}

// checkFeatures compares the status with the kernel, and reports whether tcx is on.
func (d *duo) checkFeatures(t *testing.T, classic bool) (tcx bool) {
	t.Helper()
	want := map[string]bool{"fast-path": true, "persistent-forwarding": true}
	if os.Getenv(guestEnv) != "" { // only there does the version tell, because distributions backport features
		var major, minor int
		version, err := os.ReadFile("/proc/sys/kernel/osrelease")
		linktest.Must(t, err)
		_, err = fmt.Sscanf(string(version), "%d.%d", &major, &minor)
		linktest.Must(t, err)
		want["tap-uso"], want["tcx"] = major*100+minor >= 602, major*100+minor >= 606
		t.Log(d.worker.ctl("status"))
	}
	if classic {
		want["tcx"] = false
	}
	for _, f := range statusOf(t, d.worker.socket).GetFeatures() {
		if on, checked := want[f.Name]; checked && on != f.On {
			t.Fatalf("feature %v", f)
		}
		delete(want, f.Name)
		tcx = tcx || f.Name == "tcx" && f.On
	}
	if len(want) > 0 {
		t.Fatalf("the status lacks the features %v", want)
	}
	return tcx
}

const kernelVNI = 7

// addKernelVXLAN gives a host a VXLAN device of the kernel on overlayd's port, with the address 10.7.0.N.
func addKernelVXLAN(t *testing.T, m, peer *member, uplink string, n int) {
	t.Helper()
	shell(t, m.host, fmt.Sprintf(`ip link add vx7 type vxlan id %d dstport 4789 local %s remote %s dev %s
		ip address add 10.7.0.%d/24 dev vx7; ip link set vx7 up`, kernelVNI, m.address(), peer.address(), uplink, n))
}

// statistics returns the counters of a device.
func statistics(t *testing.T, p place, device string) (s *netlink.LinkStatistics) {
	t.Helper()
	on(t, p, func() error {
		l, err := netlink.LinkByName(device)
		if err == nil {
			s = l.Attrs().Statistics
		}
		return err
	})
	return s
}

// joinedBulk repeats a transfer until the kernels have forwarded most of it, and superframes have reached both containers.
func (d *duo) joinedBulk(t *testing.T, to netip.Addr) {
	for i, m := range d.members() {
		settled(t, "the kernel of "+m.host.Name()+" to forward superframes", func() (bool, string) {
			out, in := m.fastBytes(t, network)
			before := statistics(t, d.plain[i], "eth0")
			bulk(t, d.plain[0], d.plain[1], to)
			o, n := m.fastBytes(t, network)
			packets := statistics(t, d.plain[i], "eth0").RxPackets - before.RxPackets
			return min(o-out, n-in) > bulkBytes/2 && packets < bulkBytes/1500,
				fmt.Sprintf("%d bytes out and %d in; the container got %d packets", o-out, n-in, packets)
		})
	}
}

// sendsSegments sends twenty datagrams in one call (UDP_SEGMENT). Each has to arrive intact.
func sendsSegments(t *testing.T, from, to place, address netip.Addr) {
	t.Helper()
	const size, count = 1000, 20
	var in, out *net.UDPConn
	on(t, to, func() (err error) {
		in, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(address, 0)))
		return err
	})
	defer in.Close()
	on(t, from, func() (err error) {
		out, err = net.DialUDP("udp", nil, in.LocalAddr().(*net.UDPAddr))
		return err
	})
	defer out.Close()
	linktest.Must(t, in.SetDeadline(deadline()), control(out, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_UDP, unix.UDP_SEGMENT, size) }))
	sent, got := make([]byte, size*count), make([]byte, size*count)
	_, _ = rand.Read(sent) // never fails
	_, err := out.Write(sent)
	linktest.Must(t, err)
	for want := range slices.Chunk(sent, size) {
		if n, err := in.Read(got); err != nil || !bytes.Equal(got[:n], want) {
			t.Fatalf("a datagram to %v has %d bytes or other content: %v", address, n, err)
		}
	}
}

// routesOn has the worker's container route what GRO has joined: to a device that needs it segmented again, and back into the
// overlay.
func (d *duo) routesOn(t *testing.T) {
	before := d.worker.programs(t)
	client, behind, target := d.plain[0], emptyContainer(t, "behind"), emptyContainer(t, "target")
	router := d.add(t, network)[1]
	d.manager.sh("endpoint update %s c%d-1 --router", network, d.couples)
	shell(t, router, `ip link add inner gso_max_segs 1 type veth peer name eth0 netns `+behind.name+`
		ip address add 10.99.0.1/24 dev inner; ip address add fd00:99::1/64 dev inner nodad; ip link set inner up
		echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding`)
	shell(t, behind, `ip address add 10.99.0.2/24 dev eth0; ip address add fd00:99::2/64 dev eth0 nodad; ip link set eth0 up
		ip route add default via 10.99.0.1; ip route add default via fd00:99::1`)
	d.manager.sh("network create red --subnet 10.98.0.0/24,fd00:98::/64 --internal")
	d.manager.sh("endpoint add red --name target --netns %s --ip 10.98.0.2 --ip fd00:98::2", target.name)
	d.worker.sh("endpoint add red --name router --netns %s --interface eth1 --ip 10.98.0.1 --ip fd00:98::1 --router", router.name)
	shell(t, target, "ip route add 10.42.0.0/24 via 10.98.0.1; ip route add fd00:42::/64 via fd00:98::1")
	for name, x := range map[string]struct {
		to        *container
		addresses []string
	}{"to a plain device": {behind, []string{"10.99.0.2", "fd00:99::2"}}, "into another network": {target, []string{"10.98.0.2", "fd00:98::2"}}} {
		for family, via := range router.addresses(t) {
			a := netip.MustParseAddr(x.addresses[family])
			t.Run(name+" over "+inside(a), func(t *testing.T) {
				shell(t, client, fmt.Sprintf("ip route add %v via %v", a, via))
				awaitPing(t, client, a, 56)
				bulk(t, client, x.to, a)
			})
		}
	}
	// The daemons would remove these some time after their namespaces, while later steps count programs.
	d.manager.sh("endpoint rm red target router")
	d.manager.sh("endpoint rm %s c%d-0 c%[2]d-1", network, d.couples)
	d.worker.awaitPrograms(t, "the router", before)
}

// reachesPods checks that the worker's kernel delivers GSO packets to the pod of a routed network, although the host routes them.
func (d *duo) reachesPods(t *testing.T) {
	linktest.Need(t, "/usr/lib/cni/ptp")
	d.manager.sh("network create pods --subnet 10.44.0.0/16 --internal")
	var pods couple
	for i, m := range d.members() {
		pods[i] = routeNetwork(t, m, "pods").pod(t, fmt.Sprint("p", i))
	}
	awaitPing(t, pods[0], pods[1].ip, 56)
	settled(t, "GSO packets on the fast path", func() (bool, string) {
		_, in := d.worker.fastBytes(t, "pods")
		before := statistics(t, pods[1], "eth0").RxPackets
		bulk(t, pods[0], pods[1], pods[1].ip)
		_, now := d.worker.fastBytes(t, "pods")
		packets := statistics(t, pods[1], "eth0").RxPackets - before
		return now-in >= bulkBytes && packets < bulkBytes/1500, fmt.Sprintf("%d bytes in; the pod got %d packets", now-in, packets)
	})
	on(t, pods[1], func() error {
		tool, err := ethtool.NewEthtool()
		if err != nil {
			return err
		}
		defer tool.Close()
		features, err := tool.Features("eth0")
		if features["tx-udp_tnl-segmentation"] {
			t.Error("the pod could forward a GSO packet with its tunnel type")
		}
		return err
	})
}

// awaitPrograms waits until a host has the BPF programs that it had before an event.
func (m *member) awaitPrograms(t *testing.T, event string, before []hooked) {
	t.Helper()
	count := func(all []hooked) map[hooked]int {
		n := map[hooked]int{}
		for _, h := range all {
			n[h]++
		}
		return n
	}
	settled(t, fmt.Sprint("the same programs as before ", event, ": ", before), func() (bool, string) {
		now := m.programs(t)
		return maps.Equal(count(now), count(before)), fmt.Sprint(now)
	})
}
