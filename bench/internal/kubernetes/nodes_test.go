//go:build soak

package kubernetes

import (
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestKubernetesUnusualNodes has other CNI folders than the manifest, a second network card and 1:1 NAT.
func TestKubernetesUnusualNodes(t *testing.T) {
	c := newCluster(t, proxyModes()...)
	sh(t, "ip link add private up type bridge")
	defer sh(t, "ip link del private")
	var web []*pod
	const setInterface = "kubectl -n overlayd set env daemonset/overlayd -c agent OVERLAYD_INTERFACE=%s; %s"
	boot := func(t *testing.T, number int) *node {
		n := c.boot(t, number, number)
		sh(t, "ip link add p%s up master private type veth peer name eth1 netns %d", n.name, n.PID)
		n.sh(t, "ip address add 198.51.100.%d/24 dev eth1; ip link set eth1 up", number)
		return n
	}
	advertised := func(t *testing.T, prefix string) {
		for _, n := range c.nodes {
			awaitOutput(t, n.ctl()+"node ls | grep -cF "+prefix, fmt.Sprintf("^%d$", len(c.nodes)))
		}
		c.settled(t)
	}
	c.step("wrong folders", func(t *testing.T) {
		boot(t, 1)
		boot(t, 2)
		n := boot(t, unusualNode)
		n.sh(t, "mkdir -p /opt/plugins; mount -t tmpfs -o ro none /opt/plugins")
		sh(t, "sed 's|path: /etc/cni/net.d|path: /opt/unread|' %s | kubectl apply -f -", manifest)
		awaitEvent(t, "n1", "WrongCNIFolder", "/etc/cni/net.d.*cni-conf")
		sh(t, "kubectl apply -f %s", manifest)
		awaitEvent(t, n.name, "NoPlugins", "/opt/plugins lacks.*read-only")
		awaitOutput(t, "kubectl describe node "+n.name, "NetworkUnavailable True .*OverlaydNoCNI")
		n.sh(t, "umount /opt/plugins")
		sh(t, "%s", rolledOut)
		c.settled(t)
		web = c.pods(t, "web", "", c.sorted()...)
		talk(t, web...)
		linktest.Must(t, has(n.sh(t, "cat /etc/cni/net.d/*overlayd*"), `"cniVersions": \[ "1.1.0"`))
	})
	c.step("second network card", func(t *testing.T) {
		t.Log(sh(t, "%s ping -qi0.05 %v & { "+setInterface+"; } >/dev/null; kill -INT $!; wait", web[0].enter(), web[1].ips[0], "eth1", rolledOut))
		sh(t, "nft 'table bridge first { chain f { type filter hook forward priority filter; iifname \"n*\" drop; }; }'")
		defer sh(t, "nft delete table bridge first")
		advertised(t, "198.51.100.")
		talk(t, web...)
		late := boot(t, 4)
		advertised(t, "198.51.100.")
		talk(t, web[0], c.pods(t, "late", "", late)[0])
		remove(t, late)
	})
	c.step("first network card again", func(t *testing.T) {
		sh(t, setInterface, "", rolledOut)
		advertised(t, "192.0.2.")
		sh(t, "ip link set private down")
		talk(t, web...)
	})
	c.step("1:1 NAT", func(t *testing.T) {
		sh(t, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,switch}.send_redirects=0")
		sh(t, `nft 'table ip cloud {
			chain pre { type nat hook prerouting priority dstnat; dnat ip prefix to ip daddr map { 203.0.113.0/25 : 192.0.2.0/25 }; }
			chain post { type nat hook postrouting priority srcnat; snat ip prefix to ip saddr map { 192.0.2.0/25 : 203.0.113.0/25 }; }; }'`)
		sh(t, "ip address del 203.0.113.1/32 dev switch")
		for _, n := range c.sorted() {
			sh(t, "kubectl annotate node %s overlayd/public-ip=203.0.113.%d", n.name, n.host)
		}
		advertised(t, "203.0.113.")
		sh(t, "nft 'table bridge first { chain f { type filter hook forward priority filter; drop; }; }'")
		talk(t, web...)
	})
}
