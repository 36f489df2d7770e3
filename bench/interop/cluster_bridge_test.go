//go:build e2e

package interop

import (
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// bridges puts the interface of a container on a bridge with two further stations, as with virtual machines in the container. Each has
// a MAC address of its own.
func bridges(t *testing.T, all []*member, c []*container) {
	linktest.Lock(t)
	host, client := c[1], c[2]
	shell := func(format string, args ...any) func() error {
		return func() error {
			if out, err := exec.Command("sh", "-ec", fmt.Sprintf(format, args...)).CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		}
	}
	on(t, host, shell("ip link add br0 type bridge; ip link set br0 up; ip link set eth0 master br0"))
	defer on(t, host, shell("ip link del br0"))
	const port = 82
	on(t, client, func() error { linktest.Serve(t, port); return nil })
	var macs, ips, machines []string
	for i := range 2 {
		machine := linktest.Named(t, fmt.Sprintf("machine%d", i))
		mac, ip := fmt.Sprintf("02:00:00:00:01:%02x", i), fmt.Sprintf("10.42.0.%d", 80+i)
		macs, ips, machines = append(macs, mac), append(ips, ip), append(machines, machine)
		on(t, host, shell("ip link add port%d type veth peer name eth0 address %s netns %s; ip link set port%[1]d master br0 up", i, mac, machine))
		linktest.In(t, machine, func() {
			if err := shell("ip address add %s/24 dev eth0; ip link set eth0 up", ip)(); err != nil {
				t.Fatal(err)
			}
			linktest.Serve(t, 80)
		})
	}
	settled(t, "the stations on the bridge to be counted", func() (bool, string) {
		linktest.In(t, machines[0], func() { linktest.Ask(t, "tcp", netip.AddrPortFrom(client.ip, port)) })
		text := all[1].ctl("drops")
		return strings.Contains(text, "source_mac_unknown") && strings.Contains(text, "--allow-mac"), text
	})
	all[1].ctl("endpoint", "update", network, "web2", "--allow-mac", strings.Join(macs, ","), "--allow-address", strings.Join(ips, ","))
	for i, ip := range ips {
		sees(t, client, ip+":80", client.ip.String())
		settled(t, ip+" to reach another host", func() (bool, string) {
			got := ""
			linktest.In(t, machines[i], func() { got = linktest.Ask(t, "tcp", netip.AddrPortFrom(client.ip, port)) })
			return strings.Contains(got, ip), fmt.Sprintf("it is seen as %q", got)
		})
	}
	all[1].ctl("endpoint", "update", network, "web2", "--disallow-mac", strings.Join(macs, ","), "--disallow-address", strings.Join(ips, ","))
	sees(t, client, ips[0]+":80", "")
}
