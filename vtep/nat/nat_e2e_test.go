//go:build linux && e2e

package nat

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestManyNetworks checks that a change rewrites only the rules of the affected network.
func TestManyNetworks(t *testing.T) {
	linktest.Lock(t)
	var networks []Network
	for i := range 401 { // more than the elements of one message
		a := netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 1})
		networks = append(networks, Network{
			Device: fmt.Sprint(DevicePrefix, i+1), Subnets: []netip.Prefix{netip.PrefixFrom(a, 24).Masked()}, Host: []netip.Addr{a},
			Published: []Published{{Port: uint16(i + 1), To: []netip.Addr{a.Next()}, ToPort: 80}},
		})
	}
	linktest.In(t, linktest.Named(t, "many"), func() {
		apply := func(want bool, networks []Network) {
			t.Helper()
			changed, err := Apply(networks)
			linktest.Must(t, err)
			if changed != want {
				t.Errorf("changed: %v, want %v", changed, want)
			}
		}
		apply(true, networks[1:])
		apply(false, networks[1:])
		handle := func() uint64 {
			conn, err := nftables.New()
			linktest.Must(t, err)
			rules, err := conn.GetRules(&nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}, &nftables.Chain{Name: "ovh_2_from"})
			linktest.Must(t, err)
			if len(rules) == 0 {
				t.Fatal("a network has no rules")
			}
			return rules[0].Handle
		}
		before := handle()
		apply(true, networks)
		if handle() != before {
			t.Error("the rules of another network were written anew")
		}
		apply(true, networks[:1])
		if text := linktest.NFT(t, "list table inet overlayd-nat"); strings.Contains(text, "ovh_2_") || !strings.Contains(text, "ovh_1_ports") {
			t.Errorf("%d bytes of rules are left, not those of one network", len(text))
		}
	})
}

// TestMeddling checks that each kind of external change to the rules is detected.
func TestMeddling(t *testing.T) {
	w := newWorld(t)
	w.apply(t)
	for _, command := range []string{
		"flush ruleset",
		"flush table inet overlayd-nat",
		"delete table inet overlayd-nat",
		"flush chain inet overlayd-nat addresses",
		"add rule inet overlayd-nat apart drop",
		"flush map inet overlayd-nat from_network",
	} {
		linktest.In(t, w.host, func() { linktest.NFT(t, command) })
		if !w.apply(t) || w.apply(t) {
			t.Errorf("after %q the rules are not put right, or it is not seen that they are", command)
		}
	}
	w.networks = nil
	if !w.apply(t) || w.apply(t) {
		t.Error("without networks the table does not go")
	}
	linktest.In(t, w.host, func() {
		conn, err := nftables.New()
		linktest.Must(t, err)
		tables, err := conn.ListTables()
		linktest.Must(t, err)
		if len(tables) != 0 {
			t.Errorf("%d tables are left", len(tables))
		}
		linktest.Must(t, Remove())
	})
}

// untilSaved returns the commands of an obstacle's fix, without those that would change this machine's saved rules.
func untilSaved(obstacle string) string {
	commands, _, _ := strings.Cut(strings.Split(obstacle, "`")[1], "; sed ")
	return commands
}

// TestObstacles checks that foreign rules which drop routed traffic are reported until the suggested fix is applied.
func TestObstacles(t *testing.T) {
	linktest.Need(t, "nft", "iptables", "iptables-legacy")
	for name, rules := range map[string]string{
		"Docker": "iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN; iptables -A FORWARD -j DOCKER-USER; " +
			"iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT; iptables -A FORWARD -i docker0 ! -o docker0 -j ACCEPT; iptables -P FORWARD DROP",
		"a policy": "iptables -P FORWARD DROP; iptables -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT",
		"the older iptables": "iptables-legacy -N DOCKER-USER; iptables-legacy -A DOCKER-USER -j RETURN; iptables-legacy -A FORWARD -j DOCKER-USER; " +
			"iptables-legacy -A FORWARD -i docker0 -j ACCEPT; iptables-legacy -A FORWARD -p icmp -j ACCEPT; iptables-legacy -A FORWARD -s 10.99.0.0/16 -j REJECT; " +
			"iptables-legacy -A FORWARD -j REJECT",
		"a last rule": "nft 'add table inet fw; add chain inet fw fwd1 { type filter hook forward priority 10; }; add rule inet fw fwd1 ct state established accept; add rule inet fw fwd1 reject'",
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			serve(t, w.outside, 80)
			w.apply(t)
			obstacles := func() (out []string) {
				linktest.In(t, w.host, func() {
					var err error
					out, err = Obstacles()
					linktest.Must(t, err)
				})
				return out
			}
			shell := func(command string) {
				linktest.In(t, w.host, func() {
					if out, err := exec.Command("sh", "-ec", command).CombinedOutput(); err != nil {
						t.Fatalf("%s: %v: %s", command, err, out)
					}
				})
			}
			if got := obstacles(); len(got) != 0 {
				t.Fatalf("without any there is %q", got)
			}
			shell(rules)
			if got := ask(t, w.containers[0], "tcp", server[0], 80); got != "" {
				t.Fatal("the rules drop nothing")
			}
			got := obstacles()
			if len(got) != 1 || strings.Count(got[0], "`") != 2 {
				t.Fatalf("found %q", got)
			}
			shell(untilSaved(got[0]))
			if left := obstacles(); len(left) != 0 {
				t.Errorf("after the remedy there is %q", left)
			}
			if answer(t, w.containers[0], "tcp", server[0], 80) == "" {
				t.Errorf("%s does not help", got[0])
			}
		})
	}
}

// TestBridgeObstacles does the same for bridged traffic with br_netfilter on.
func TestBridgeObstacles(t *testing.T) {
	linktest.Need(t, "ip", "nft", "iptables")
	linktest.Enter(t)
	const switched = "net/bridge/bridge-nf-call-iptables"
	if _, err := os.Stat("/proc/sys/" + switched); err != nil {
		t.Skip("needs br_netfilter in this kernel: ", err)
	}
	ends := []string{linktest.Named(t, "one"), linktest.Named(t, "two")}
	shell := func(command string) {
		t.Helper()
		if out, err := exec.Command("sh", "-ec", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	shell("ip link add br9 type bridge; ip link set br9 up")
	for i, ns := range ends {
		shell(fmt.Sprintf("ip link add p%[1]d type veth peer name eth0 netns %[2]s; ip link set p%[1]d master br9 up; ip -n %[2]s addr add 192.0.2.%[1]d/24 dev eth0; ip -n %[2]s link set eth0 up", i+1, ns))
	}
	server := netip.MustParseAddr("192.0.2.2")
	linktest.In(t, ends[1], func() { linktest.Serve(t, 80) })
	asked := func() (got string) {
		linktest.In(t, ends[0], func() { got = linktest.Ask(t, "tcp", netip.AddrPortFrom(server, 80)) })
		return got
	}
	obstacles := func() []string {
		out, err := BridgeObstacles("br9")
		linktest.Must(t, err)
		return out
	}
	linktest.Await(t, "answer by the bridge", func() bool { return asked() != "" })
	for _, rules := range []string{
		"iptables -P FORWARD DROP; iptables -A FORWARD -i docker0 -j ACCEPT",
		"nft 'add table inet fw; add chain inet fw fwd1 { type filter hook forward priority 10; policy drop; }'",
	} {
		linktest.Setting(t, switched, "0")
		shell(rules)
		if got := obstacles(); len(got) != 0 || asked() == "" {
			t.Errorf("%s: found %q although the bridge asks nobody", rules, got)
		}
		linktest.Setting(t, switched, "1")
		got := obstacles()
		if len(got) != 1 || asked() != "" {
			t.Fatalf("%s: found %q", rules, got)
		}
		shell(untilSaved(got[0]))
		if left := obstacles(); len(left) != 0 || asked() == "" {
			t.Errorf("%s does not help: %q", got[0], left)
		}
	}
}

// firewalld holds the forwarding rules of firewalld 1.3. INTERFACES is a placeholder for its zone dispatch rules.
const firewalld = `table inet firewalld {
	chain filter_FORWARD {
		type filter hook forward priority filter + 10; policy accept;
		ct state { established, related } accept
		ct status dnat accept
		iifname "lo" accept
		ct state invalid drop
		ip6 daddr { ::/96, 2002:e000::/19 } reject with icmpv6 addr-unreachable
		jump filter_FORWARD_ZONES
		reject with icmpx admin-prohibited
	}
	chain filter_FORWARD_ZONES {
		INTERFACES
		goto filter_FWD_public
	}
	chain filter_FWD_public {
		jump filter_FWD_public_allow
		reject with icmpx admin-prohibited
	}
	chain filter_FWD_public_allow { }
	chain filter_FWD_trusted {
		jump filter_FWD_trusted_allow
		accept
	}
	chain filter_FWD_trusted_allow { oifname "ovh-*" accept; }
}`

// TestFirewalld checks that firewalld is reported until the gateway interfaces are in the zone "trusted".
func TestFirewalld(t *testing.T) {
	w := newWorld(t)
	container := inside(0, 2)
	w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}}
	serve(t, w.outside, 80)
	serve(t, w.containers[0], 80)
	w.apply(t)
	for zones, open := range map[string]bool{"": false, `iifname "ovh-*" goto filter_FWD_trusted`: true} {
		linktest.In(t, w.host, func() {
			linktest.NFT(t, "table inet firewalld { }; delete table inet firewalld;\n"+strings.ReplaceAll(firewalld, "INTERFACES", zones))
			got, err := Obstacles()
			linktest.Must(t, err)
			if open != (len(got) == 0) || !open && !strings.Contains(got[0], "firewall-cmd --permanent --zone=overlayd --add-interface=ovh-+;") {
				t.Errorf("with %q found %q", zones, got)
			}
		})
		if got := ask(t, w.containers[0], "tcp", server[0], 80); open != (got != "") {
			t.Errorf("with %q the server outside answers %q", zones, got)
		}
		if answer(t, w.outside, "tcp", hostOutside[0], 8080) == "" {
			t.Errorf("with %q the published port does not answer", zones)
		}
	}
}

// TestKnownConnections checks that rules which accept replies are recognised, and that a blocked published port is
// reported.
func TestKnownConnections(t *testing.T) {
	w := newWorld(t)
	for _, known := range []string{"ct state established,related accept", "ct state { established, related } accept", "ct state vmap { established : accept, related : accept, invalid : drop }"} {
		for _, published := range []bool{false, true} {
			w.networks[0].Published = nil
			if container := inside(0, 2); published {
				w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}}
			}
			w.apply(t)
			linktest.In(t, w.host, func() {
				linktest.NFT(t, `table inet fw { }; delete table inet fw; table inet fw { chain fwd1 { type filter hook forward priority 0; policy drop; `+known+`; iifname "ovh-*" accept; }; }`)
				got, err := Obstacles()
				linktest.Must(t, err)
				if published != (len(got) == 1 && strings.Contains(got[0], "published ports of containers")) || !published && len(got) != 0 {
					t.Errorf("with %s, published %v: %q", known, published, got)
				}
			})
		}
	}
}
