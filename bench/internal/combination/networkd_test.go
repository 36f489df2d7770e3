//go:build e2e

package combination

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const networkd = "/lib/systemd/systemd-networkd"

// TestNetworkd boots a host whose uplink systemd-networkd configures. It deletes the routes and rules that it does not know.
func TestNetworkd(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "ip", "nsenter", "nft", networkd)
	w := &world{t: t}
	w.overlayd, w.overlayctl = w.program("overlayd"), w.program("overlayctl")
	lan, host := newMachine(t, 254), newMachine(t, 1)
	lan.sh(`ip link add br0 up type bridge; ip address add 192.0.2.254/24 dev br0
		nft 'table ip lan { counter secret { }; counter plain { }; chain in { type filter hook prerouting priority 0; meta length > 1400 drop
			ip daddr 10.46.0.0/24 counter name secret; ip daddr 10.47.0.0/24 counter name plain; }; }'`)
	host.sh(`rm -rf /etc/systemd/network /etc/systemd/networkd.conf*; mkdir -p /etc/systemd/network
		printf '[Match]\nName=eth0\n[Network]\nAddress=192.0.2.1/24\nGateway=192.0.2.254\n' >/etc/systemd/network/10-eth0.network`)
	configure := func(port string) {
		// With a read-only /sys, networkd does not wait for udev. The uplink appears once networkd runs, in place of udev's event.
		host.sh("mkdir -p /run/systemd/netif; chown systemd-network: /run/systemd/netif")
		host.startService("networkd", "unshare", "--mount", "sh", "-c", "mount -t sysfs -o ro none /sys && exec "+networkd)
		host.await("test", "-f", "/run/systemd/netif/state")
		if out, err := exec.Command("ip", "link", "add", "eth0", "netns", host.pid(), "type", "veth", "peer", "name", port, "netns", lan.pid()).CombinedOutput(); err != nil {
			t.Fatalf("make the uplink: %v: %s", err, out)
		}
		lan.sh("ip link set %s master br0 up; ip neigh flush all", port)
		host.await("sh", "-c", "ip route | grep default && grep -r NETWORK_FILE= /run/systemd/netif/links")
	}

	configure("first")
	w.startDaemon(host)
	w.ctl(host, "init", "--advertise", host.ip4().String())
	w.ctl(host, "network", "create", "vault", "--encrypted", "--subnet", "10.46.0.0/24")
	host.sh("%s", standaloneFix(w, host, "192.0.2.254"))
	host.stopService("overlayd")

	host.cutPower()
	host.boot()
	host.run(w.overlayd, "--routes-only")
	configure("second")
	host.await("sh", "-c", "ip route get 192.0.2.254 | grep 'mtu 1400'")
	await(t, func() error {
		host.sh("echo secret >/dev/udp/10.46.0.50/514 || true; echo plain >/dev/udp/10.47.0.50/514")
		_, err := lan.try("sh", "-c", "nft list counter ip lan plain | grep 'packets [1-9]'")
		return err
	})
	if counted := lan.sh("nft list counter ip lan secret"); !strings.Contains(counted, "packets 0 ") {
		t.Errorf("before the daemon starts, a datagram for an encrypted subnet leaves in clear text:\n%s", counted)
	}
}
