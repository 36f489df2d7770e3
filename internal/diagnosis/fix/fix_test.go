//test:norace

package fix

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

func prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

// files returns a root directory from pairs of a path and its text.
func files(pairs ...string) fstest.MapFS {
	root := fstest.MapFS{}
	for pair := range slices.Chunk(pairs, 2) {
		root[pair[0][1:]] = &fstest.MapFile{Data: []byte(pair[1])}
	}
	return root
}

// expect compares the commands and notes of a fix with one line each.
func expect(t *testing.T, got Fix, want string) {
	t.Helper()
	text := strings.Join(slices.Concat(got.Commands, got.Notes), "\n")
	if want = strings.TrimSpace(strings.ReplaceAll(want, "\t", "")); text != want {
		t.Errorf("got\n%s\nwant\n%s", text, want)
	}
}

func TestAllow(t *testing.T) {
	const byHand = "add the rules to whatever loads this host's firewall at boot"
	var (
		port   = []Rule{{Src: prefixes("192.0.2.2/32", "192.0.2.3/32", "2001:db8::2/128"), Protocol: "udp", Port: 4789, Via: "eth0"}}
		one    = []Rule{{Src: prefixes("192.0.2.2/32"), Protocol: "udp", Port: 4789}}
		egress = []Rule{{In: "ovh-*", Out: "eth0", Except: prefixes("172.17.0.0/16")}}
		saved  = func(lines string) fstest.MapFS {
			return files("/etc/iptables/rules.v4", "*nat\nCOMMIT\n*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n"+lines+"COMMIT\n")
		}
		iptables = func(hook firewall.Hook, chain string, number int, chains ...string) Blocker {
			return Blocker{Iptables: "iptables", Family: "ip", Table: "filter", Hook: hook, Chain: chain, Number: number, Chains: chains}
		}
		nft = func(hook firewall.Hook, number int) Blocker {
			return Blocker{Family: "inet", Table: "fw", Hook: hook, Chain: "c", Number: number}
		}
		firewalld = func(hook firewall.Hook, chain string, bound bool, chains ...string) Blocker {
			return Blocker{Family: "inet", Table: "firewalld", Hook: hook, Chain: chain, Number: 1, Chains: chains, Zone: func(string, netip.Addr) (string, bool) { return "work", bound }}
		}
		conf = files("/etc/nftables.conf", `include "/etc/nftables.d/*.nft"`, "/etc/nftables.d/a.nft", "table inet fw {\n\tchain b {\n\t}\n\tchain c {\n\t}\n}\n")
	)
	for name, c := range map[string]struct {
		Blocker
		root  fstest.MapFS
		rules []Rule
		want  string
	}{
		"iptables has one family": {iptables(firewall.Input, "INPUT", 0), nil, port, `
			iptables -A INPUT -s 192.0.2.2,192.0.2.3 -p udp --dport 4789 -j ACCEPT
			` + byHand},
		"iptables, ahead of the rule that drops": {iptables(firewall.Forward, "DOCKER-USER", 3), saved(""), egress, `
			iptables -I DOCKER-USER 3 -i ovh-+ -o eth0 -j ACCEPT
			` + byHand},
		"saved with a policy": {iptables(firewall.Forward, "FORWARD", 0), saved(""), egress, `
			iptables -A FORWARD -i ovh-+ -o eth0 -j ACCEPT
			sed -i '/^\*filter/,/^COMMIT/s|^COMMIT|-A FORWARD -i ovh-+ -o eth0 -j ACCEPT\n&|' /etc/iptables/rules.v4`},
		"saved with a last rule": {iptables(firewall.Forward, "FORWARD", 9), saved("-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n"), egress, `
			iptables -I FORWARD 9 -i ovh-+ -o eth0 -j ACCEPT
			sed -i '/^\*filter/,/^-A FORWARD -j REJECT/s|^-A FORWARD -j REJECT|-A FORWARD -i ovh-+ -o eth0 -j ACCEPT\n&|' /etc/iptables/rules.v4`},
		"saved with a rule against the port": {iptables(firewall.Input, "INPUT", 1), saved("-A INPUT -p udp -j DROP\n-A INPUT -j DROP\n"), one, `
			iptables -I INPUT 1 -s 192.0.2.2/32 -p udp --dport 4789 -j ACCEPT
			sed -i '/^\*filter/,/^COMMIT/s|^COMMIT|-I INPUT -s 192.0.2.2/32 -p udp --dport 4789 -j ACCEPT\n&|' /etc/iptables/rules.v4`},
		"saved with a rule against containers": {iptables(firewall.Forward, "FORWARD", 1), saved("-A FORWARD -i ovh-+ -j DROP\n"), egress, `
			iptables -I FORWARD 1 -i ovh-+ -o eth0 -j ACCEPT
			add the rules to /etc/iptables/rules.v4 too, ahead of the rule that drops`},
		"a device's name stays text": {iptables(firewall.Forward, "FORWARD", 0), saved(""), []Rule{{In: "a|e;'$x"}}, `
			iptables -A FORWARD -i 'a|e;'\''$x' -j ACCEPT
			` + byHand},
		"ufw": {iptables(firewall.Input, "INPUT", 0, "ufw-user-input"), nil, port, `
			ufw allow proto udp from 192.0.2.2 to any port 4789
			ufw allow proto udp from 192.0.2.3 to any port 4789`},
		"ufw denies the port": {iptables(firewall.Input, "ufw-user-input", 2, "ufw-user-input"), nil, one, "ufw prepend allow proto udp from 192.0.2.2 to any port 4789"},
		"ufw, outgoing": {iptables(firewall.Output, "OUTPUT", 0, "ufw-user-input"), nil, []Rule{{Dst: one[0].Src, Protocol: "tcp", Port: 7789}},
			"ufw allow out proto tcp from any to 192.0.2.2 port 7789"},
		"ufw accepts replies": {iptables(firewall.Forward, "ufw-reject-forward", 1, "ufw-user-input"), nil, append(egress, Rule{Out: "ovh-*", State: Replies}),
			"ufw route allow in on ovh-+ out on eth0"},
		"ufw is disabled":   {iptables(firewall.Forward, "FORWARD", 0, "ufw-before-input"), nil, egress, "iptables -A FORWARD -i ovh-+ -o eth0 -j ACCEPT\n" + byHand},
		"a rule beside ufw": {iptables(firewall.Forward, "FORWARD", 1, "ufw-user-input"), nil, egress, "iptables -I FORWARD 1 -i ovh-+ -o eth0 -j ACCEPT\n" + byHand},
		"nftables has both families": {nft(firewall.Input, 2), conf, port, `
			nft 'insert rule inet fw c index 1 ip saddr { 192.0.2.2, 192.0.2.3 } udp dport 4789 accept'
			nft 'insert rule inet fw c index 1 ip6 saddr 2001:db8::2 udp dport 4789 accept'
			sed -i '$a insert rule inet fw c ip saddr { 192.0.2.2, 192.0.2.3 } udp dport 4789 accept' /etc/nftables.conf
			sed -i '$a insert rule inet fw c ip6 saddr 2001:db8::2 udp dport 4789 accept' /etc/nftables.conf`},
		"nftables with a last rule": {nft(firewall.Forward, 2), conf, egress, `
			nft 'insert rule inet fw c index 1 iifname "ovh-*" oifname "eth0" accept'
			add the rules to /etc/nftables.conf too, ahead of the rule that drops`},
		"nftables.conf has the chain in another table": {nft(firewall.Forward, 0), files("/etc/nftables.conf", "table inet fw {\n}\ntable inet x {\n\tchain c {\n\t}\n}\n"), egress, `
			nft 'add rule inet fw c iifname "ovh-*" oifname "eth0" accept'
			` + byHand},
		"firewalld denies the port": {firewalld(firewall.Input, "filter_IN_work_deny", true), nil, one, `
			firewall-cmd --zone=work '--add-rich-rule=rule priority=-32768 family=ipv4 source address=192.0.2.2 port port=4789 protocol=udp accept'
			firewall-cmd --permanent --zone=work '--add-rich-rule=rule priority=-32768 family=ipv4 source address=192.0.2.2 port port=4789 protocol=udp accept'`},
		"firewalld has the zone and the policy": {firewalld(firewall.Forward, "filter_FWD_overlayd", true, "filter_FWD_overlayd", "filter_FWD_policy_overlayd-egress"), nil, egress, `
			firewall-cmd --permanent --zone=overlayd --add-interface=ovh-+
			firewall-cmd --permanent --policy=overlayd-egress --add-ingress-zone=overlayd
			firewall-cmd --permanent --policy=overlayd-egress --add-egress-zone=work
			firewall-cmd --permanent --policy=overlayd-egress --set-target=ACCEPT
			firewall-cmd --reload
			containers then reach only those ports of this host that you open in the zone overlayd`},
	} {
		t.Run(name, func(t *testing.T) { expect(t, c.Allow(c.root, c.rules...), c.want) })
	}
}

func TestHosts(t *testing.T) {
	var many []netip.Addr
	for i := range maxHosts {
		many = append(many, netip.AddrFrom4([4]byte{192, 0, 2, byte(64 + i)}))
	}
	if got := Hosts(append(many, many[0])); len(got) != maxHosts {
		t.Errorf("few hosts get %v", got)
	}
	many = append(many, netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2%eth0"))
	if got := fmt.Sprint(Hosts(many)); got != "[192.0.2.64/28 198.51.100.7/32 2001:db8::/126]" {
		t.Errorf("many hosts get %s", got)
	}
}

func TestSysctl(t *testing.T) {
	const key = "net.ipv4.neigh.default.gc_thresh3"
	const commands = "sysctl -w " + key + "=9\necho " + key + "=9 | tee /etc/sysctl.d/99-zz-overlayd-" + key + ".conf\n"
	expect(t, Sysctl(files("/etc/sysctl.d/99-cloud.conf", key+" = 1\n"), key, 9), commands)
	expect(t, Sysctl(files("/etc/sysctl.conf", "#"+key+"=1\n"), key, 9), commands)
	expect(t, Sysctl(files("/etc/sysctl.conf", "-net/ipv4/neigh/default/gc_thresh3 = 1"), key, 9), commands+"remove "+key+" from /etc/sysctl.conf, which overrides that")
	if f := Sysctl(files(), "net.netfilter.nf_conntrack_max", 9); !strings.Contains(f.String(), "echo nf_conntrack | tee /etc/modules-load.d/") {
		t.Errorf("nothing loads the module before the sysctl is set: %v", f)
	}
}

func TestRouteMTU(t *testing.T) {
	const now = "ip route replace 198.51.100.7 via 192.0.2.254 dev eth0 mtu 1400\n"
	for want, root := range map[string]fstest.MapFS{
		"add the route to the host's network configuration": files("/run/systemd/netif/links/2", "ADMIN_STATE=unmanaged\n"),
		`mkdir -p /etc/systemd/network/10-netplan-eth0.network.d
		printf '%s\n' '[Route]' Destination=198.51.100.7/32 MTUBytes=1400 Gateway=192.0.2.254 | tee /etc/systemd/network/10-netplan-eth0.network.d/overlayd-route-198.51.100.7.conf`: files(
			"/run/systemd/netif/links/2", "NETWORK_FILE=/run/systemd/network/10-netplan-eth0.network\nNETWORK_FILE_DROPINS=\"\"\n"),
		"nmcli connection modify 0a-1b +ipv4.routes '198.51.100.7/32 192.0.2.254 mtu=1400'": files("/run/NetworkManager/devices/2", "[device]\nmanaged=true\nconnection-uuid=0a-1b\n"),
	} {
		expect(t, Link{"eth0", 2}.RouteMTU(root, netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("192.0.2.254"), 1400), now+want)
	}
}

// FuzzFiles checks that no text of a configuration file causes a panic, or ends the backticks around the commands.
func FuzzFiles(f *testing.F) {
	f.Add("*filter\n:INPUT DROP [0:0]\n-A INPUT -j DROP\nCOMMIT\n")
	f.Add("include \"/etc/*\"\ntable ip filter {\n chain INPUT {\n")
	f.Add("NETWORK_FILE=/a`b.network\nk = 1")
	f.Fuzz(func(t *testing.T, text string) {
		root := files("/etc/iptables/rules.v4", text, "/etc/nftables.conf", text, "/etc/sysctl.conf", text, "/run/systemd/netif/links/2", text)
		b, rule := Blocker{Family: "ip", Table: "filter", Chain: "INPUT", Number: 1}, Rule{In: "eth0"}
		all := b.Allow(root, rule).And(Sysctl(root, "k", 1)).And(Link{"eth0", 2}.KeepMTU(root, 1400))
		b.Iptables = "iptables"
		if all = all.And(b.Allow(root, rule)); strings.Count(all.String(), "`") != 2 {
			t.Error(all)
		}
	})
}

func TestNoAcceptInOwnChains(t *testing.T) {
	for _, b := range []Blocker{
		{Family: "inet", Table: "overlayd-nat", Chain: "policy_denied_ingress", Number: 3},
		{Iptables: "iptables", Family: "ip", Table: "filter", Chain: "OVERLAYD-FORWARD", Number: 1},
	} {
		if f := b.Allow(Host(), Rule{Protocol: "tcp", Port: 5432}); len(f.Commands) > 0 || f.String() != OwnRule {
			t.Errorf("%s: %v", b.Chain, f)
		}
	}
}
