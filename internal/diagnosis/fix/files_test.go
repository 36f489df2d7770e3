package fix

import (
	"fmt"
	"io/fs"
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// A copy gives the same fixes as the host, and has none of its secrets.
func TestCopy(t *testing.T) {
	root := fstest.MapFS{}
	for name, text := range map[string]string{
		"etc/sysctl.conf":              "# SECRET\nnet.ipv4.ip_forward = 0\nnet.ipv4.tcp_fastopen_key=SECRET\nnet.ipv6.conf.all.stable_secret=SECRET\n",
		"etc/iptables/rules.v4":        "*filter\n:INPUT ACCEPT [0:0]\n-A INPUT -m string --string SECRET -j DROP\n-A INPUT -j REJECT --reject-with x\nCOMMIT\n",
		"etc/nftables.conf":            "define key = SECRET\ninclude \"/etc/nft/*.nft\"\n",
		"etc/nft/a.nft":                "table inet site {\n\tchain input { # SECRET\n\t\tudp dport 1 drop comment \"SECRET\"\n\t}\n}\n",
		"run/systemd/netif/links/2":    "DUID=SECRET\nNETWORK_FILE=/run/systemd/network/10-eth0.network\n",
		"run/NetworkManager/devices/3": "[device]\nconnection-uuid=abc-123\ndhcp4=SECRET\n",
	} {
		root[name] = &fstest.MapFile{Data: []byte(text)}
	}
	fixes := func(root fs.FS) string {
		rule, to := Rule{Protocol: "udp", Port: 4789}, netip.MustParseAddr("192.0.2.2")
		return fmt.Sprintln(Sysctl(root, "net.ipv4.ip_forward", 1),
			Blocker{Iptables: "iptables", Family: "ip", Table: "filter", Chain: "INPUT", Hook: firewall.Input, Number: 2}.Allow(root, rule),
			Blocker{Family: "inet", Table: "site", Chain: "input", Hook: firewall.Input}.Allow(root, rule),
			Link{"eth0", 2}.RouteMTU(root, to, netip.Addr{}, 1400), Link{"eth1", 3}.RouteMTU(root, to, netip.Addr{}, 1400))
	}
	files := Copy(root)
	if got, want := fixes(files), fixes(root); got != want || want == fixes(Files{}) {
		t.Errorf("from the copy:\n%sfrom the host:\n%s", got, want)
	}
	if text := fmt.Sprint(files); strings.Contains(text, "SECRET") {
		t.Errorf("the copy is %s", text)
	}
}
