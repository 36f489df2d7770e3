//go:build e2e

package forward

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func sh(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", script).Output()
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return string(out)
}

// enter gives the test a network namespace with an uplink and a bridge for containers.
func enter(t *testing.T) {
	linktest.Need(t, "ip", "nft", "iptables-nft", "iptables-legacy")
	linktest.Enter(t)
	sh(t, `ip link add eth0 up type veth peer name eth1; ip link set eth1 up; ip address add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.254
		ip link add lab up type bridge; ip address add 172.18.0.1/16 dev lab`)
}

// TestKeeper checks that each iptables takes the transactions, and lists the rules as they were written.
func TestKeeper(t *testing.T) {
	both := []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("fd00:244:1::/64")}
	for _, tool := range []string{"iptables-nft", "iptables-legacy", "ip6tables-nft", "ip6tables-legacy"} {
		t.Run(tool, func(t *testing.T) {
			enter(t)
			run := func(script string) string { t.Helper(); return sh(t, strings.ReplaceAll(script, "%", tool)) }
			run("% -N DOCKER; % -N DOCKER-USER; % -A FORWARD -j DOCKER-USER; % -P FORWARD DROP")
			before := run("% -S")
			for owner, traffic := range map[Owner]Traffic{
				Daemon: {Mesh: mesh.Mesh, Published: true, Egress: true, Routed: []Routed{{Device: "ovr-8", Blocks: both, Subnets: both}}},
				Agent:  {Pods: both},
			} {
				k := &Keeper{Owner: owner, Dir: t.TempDir()}
				reconcile := func(when string, changes bool) {
					t.Helper()
					res, err := k.Reconcile(t.Context(), traffic)
					if rules := run("% -S FORWARD"); err != nil || changes != (len(res.Changed) == 1) || !strings.HasSuffix(rules, " -j "+chain+"\n") || strings.Contains(rules, "ACCEPT") {
						t.Fatalf("%s, %s: %+v, %v, with\n%s", owner, when, res, err, run("% -S"))
					}
				}
				run(map[Owner]string{
					Daemon: "for d in -i -o; do % -I FORWARD 2 $d ovh-7 -m conntrack --ctstate DNAT -j ACCEPT; done",
					Agent:  "% -A FORWARD -i eth0 -m comment --comment overlayd-pods -j ACCEPT",
				}[owner])
				if owner == Daemon && configured(hostRoot(""), tool[2] == '6') != "" { // this machine's files leave only the mesh
					run("% -N " + chain + "; % -A " + chain + " -i ovh-+ -j ACCEPT; % -A FORWARD -m comment --comment overlayd -j " + chain)
				}
				reconcile("after be8732c", true)
				reconcile("again", false)
				if rules := run("% -S " + chain); strings.Contains(rules, "-o lab -j ACCEPT") || owner == Daemon && !strings.Contains(rules, "-i ovh-+ -o eth0 -j ACCEPT") {
					t.Errorf("%s has the rules\n%s", owner, rules)
				}
				run("% -A FORWARD -i eth0 -j DROP")
				reconcile("behind the operator's rule", true)
				run("% -D FORWARD -i eth0 -j DROP")
				linktest.Must(t, Remove(t.Context(), ""))
				if after := run("% -S"); after != before {
					t.Fatalf("%s leaves\n%s", owner, after)
				}
			}
		})
	}
}

// TestNativeTable checks that a table which has the names of iptables, but which only nft can read, is no error.
func TestNativeTable(t *testing.T) {
	enter(t)
	sh(t, `nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; ct state vmap { established : accept }; }; }'`)
	_, err := (&Keeper{Owner: Daemon}).Reconcile(t.Context(), egress)
	linktest.Must(t, err, Remove(t.Context(), ""))
}

// TestPolicyBeforeDocker checks that a policy stays the operator's when Docker starts later, also for the next process.
func TestPolicyBeforeDocker(t *testing.T) {
	enter(t)
	dir := t.TempDir()
	k := &Keeper{Owner: Daemon, Dir: dir}
	step := func(script string, open bool) {
		t.Helper()
		sh(t, script)
		_, err := k.Reconcile(t.Context(), egress)
		linktest.Must(t, err)
		if open = open && configured(hostRoot(""), false) == ""; open != strings.Contains(sh(t, "iptables-nft -S"), chain) {
			t.Fatalf("after %s, open is %v", script, !open)
		}
	}
	step("iptables-nft -P FORWARD DROP", false)
	step("iptables-nft -N DOCKER", false)
	k = &Keeper{Owner: Daemon, Dir: dir}
	step("true", false)
	step("iptables-nft -P FORWARD ACCEPT", false)
	step("iptables-nft -P FORWARD DROP", true)
	step("iptables-nft -F; iptables-nft -X", false)
	step("iptables-nft -N DOCKER", true)
}

// TestAcceptedEgress checks that a firewall is no obstacle if it accepts egress in its own way.
func TestAcceptedEgress(t *testing.T) {
	blue := Gateway{Device: "ovh-7", Subnets: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/24")}}
	for rule, open := range map[string]bool{
		`iifname "ovh-7" accept`: true, `ip saddr 10.42.0.0/24 accept`: true, `oifname "eth0" accept`: true,
		`iifname "ovh-*" ip daddr 198.51.100.7 tcp dport 443 accept`: true, `meta nfproto ipv4 accept`: true,
		`iifname "ovh-8" accept`: false, `ip saddr 10.43.0.0/24 accept`: false, `iifname "lab" accept`: false,
	} {
		t.Run(rule, func(t *testing.T) {
			enter(t)
			sh(t, `nft 'table inet fw { chain c { type filter hook forward priority 0; policy drop; ct state established accept; `+rule+`; }; }
				table ip6 fw { chain c { type filter hook forward priority 0; policy drop; }; }'`)
			if got, err := GatewayObstacles(blue); err != nil || open != (len(got) == 0) {
				t.Errorf("found %q, %v", got, err)
			}
		})
	}
}

// A chain that is open despite a weak sign of the operator's firewall opens again when the only container is replaced.
func TestLastContainerIsReplaced(t *testing.T) {
	enter(t)
	sh(t, `iptables-nft -N DOCKER; iptables-nft -P FORWARD DROP; iptables-nft -A FORWARD -i wg0 -j ACCEPT; iptables-nft -N `+chain+`
		iptables-nft -A `+chain+` -i ovh-+ -j ACCEPT; iptables-nft -A FORWARD -m comment --comment overlayd -j `+chain)
	k := &Keeper{Owner: Daemon, Dir: t.TempDir()}
	for i, traffic := range []Traffic{egress, {}, {}, egress} {
		_, err := k.Reconcile(t.Context(), traffic)
		if rules := sh(t, "iptables-nft -S"); err != nil || strings.Contains(rules, "-i ovh-+ -o eth0 -j ACCEPT") != traffic.Egress {
			t.Errorf("step %d: %v, with\n%s", i, err, rules)
		}
	}
}
