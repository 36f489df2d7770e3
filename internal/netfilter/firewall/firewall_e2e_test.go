//go:build e2e

package firewall

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func sh(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// server puts the test into a namespace that serves the ports 80 and 443, and returns the namespace of a client.
func server(t *testing.T) string {
	linktest.Need(t, "ip", "nft", "iptables-nft", "iptables-legacy")
	linktest.Enter(t)
	client := linktest.Named(t, "client")
	sh(t, "ip link add eth0 address 02:00:00:00:00:01 type veth peer name eth0 address 02:00:00:00:00:02 netns "+client)
	for i, ip := range []string{"ip", "ip -n " + client} {
		sh(t, fmt.Sprintf(`%[1]s link set eth0 up; %[1]s addr add 192.0.2.%[2]d/24 dev eth0; %[1]s addr add 2001:db8::%[2]d/64 dev eth0 nodad
			%[1]s neigh add 2001:db8::%[3]d dev eth0 lladdr 02:00:00:00:00:0%[3]d`, ip, i+1, 2-i))
	}
	linktest.Serve(t, 80)
	linktest.Serve(t, 443)
	return client
}

func predict(t *testing.T, p Packet) Result {
	t.Helper()
	r, err := Read(nil)
	linktest.Must(t, err)
	h := r.Connect(p, []Hook{Prerouting, Input}, []Hook{Output, Postrouting})
	return h.Request.Or(h.Reply)
}

// Each match or verdict is in the syntax of nft and of iptables. NET stands for the addresses without their last digit, and
// L4 for the first word behind the IP header.
var (
	matches = [][2]string{
		{"tcp dport 80", "-p tcp --dport 80"}, {"tcp dport != 70-90", "-p tcp ! --dport 70:90"}, {"tcp sport > 1023", "-p tcp --sport 1024:"},
		{"tcp dport { 22, 400-443 }", "-p tcp -m multiport --dports 22,400:443"}, {"tcp dport != { 80, 81-442 }", "-p tcp -m multiport ! --ports 80,81:442"},
		{"udp dport 80", "-p udp --dport 80"}, {"tcp flags & (syn|ack) == syn", "-p tcp --syn"}, {"meta l4proto != tcp", "! -p tcp"},
		{"ct state new", "-m conntrack --ctstate NEW"}, {"ct state { established, related }", "-m state --state ESTABLISHED,RELATED"},
		{"ct state != established", "-m conntrack ! --ctstate ESTABLISHED"}, {"ct status dnat", "-m conntrack --ctstate DNAT"},
		{"iifname eth*", "-i eth+"}, {"iif lo", "-i lo"}, {"oifname != eth0", "! -o eth0"}, {"iifname { eth0, eth1 }", "-i eth0"},
		{"IP saddr NET2", "-s NET2"}, {"IP daddr != NET0/23", "! -d NET0/23"}, {"IP saddr NET2-NET9", "-m iprange --src-range NET2-NET9"},
		{"IP saddr . tcp dport { NET2 . 443 }", "-m iprange ! --dst-range NET2-NET9"},
		{"fib daddr type local", "-m addrtype --dst-type LOCAL"}, {"meta mark & 4 == 4", "-m mark --mark 4/4"},
		{"@th,16,16 80", "-m u32 --u32 L4&0xffff=70:90"}, {"@th,16,8 != 0", "-m u32 ! --u32 L4<<16>>24=0,7"},
	}
	verdicts = [][2]string{
		{"accept", "-j ACCEPT"}, {"drop", "-j DROP"}, {"reject", "-j REJECT"}, {"return", "-j RETURN"}, {"meta mark set mark | 4", "-j MARK --or-mark 4"},
		{"jump NEXT", "-j NEXT"}, {"goto NEXT", "-g NEXT"}, {"ct state vmap { established : accept, new : jump NEXT }", ""},
	}
)

// randomRules returns a script that replaces the rules.
func randomRules(random *rand.Rand, tool string) string {
	policy := []string{"accept", "accept", "drop"}[random.IntN(3)]
	syntax, add, end := 1, "-A", "COMMIT\nE"
	script := tool + "-restore <<'E'\n*filter\n:INPUT " + strings.ToUpper(policy) + "\n:a -\n:b -\n:c -\n-A INPUT -j a\n-A OUTPUT -j a\n"
	if tool == "nft" {
		syntax, add, end = 0, "add rule inet t", "E"
		script = "nft -f - <<'E'\nflush ruleset; table inet t { chain a {}; chain b {}; chain c {}; chain o { type filter hook output priority 0; jump a; }; " +
			"chain i { type filter hook input priority 0; policy " + policy + "; jump a; }; }\n"
	}
	for _, chain := range "aaaabb" {
		verdict := strings.ReplaceAll(verdicts[random.IntN(len(verdicts))][syntax], "NEXT", string(chain+1))
		script += fmt.Sprintln(add, string(chain), matches[random.IntN(len(matches))][syntax], verdict)
	}
	return script + end
}

// TestAgreesWithKernel compares the prediction for random rules with real connections.
func TestAgreesWithKernel(t *testing.T) {
	for i, tool := range []string{"nft", "nft", "iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"} {
		t.Run(tool, func(t *testing.T) {
			client, random, prefix := server(t), rand.New(rand.NewPCG(1, uint64(i))), []string{"192.0.2.", "2001:db8::"}[i%2]
			for round := range 60 {
				script := strings.NewReplacer("L4", []string{"0>>22&0x3c@0", "40"}[i%2], "NET", prefix, "IP ", []string{"ip ", "ip6 "}[i%2]).Replace(randomRules(random, tool))
				sh(t, script)
				p := syn(prefix, []uint16{80, 443}[round%2])
				got, wait := predict(t, p), 10*time.Second
				if got.Dropped {
					wait = 20 * time.Millisecond
				}
				linktest.In(t, client, func() {
					c, err := net.DialTimeout("tcp", netip.AddrPortFrom(p.Dst, p.DstPort).String(), wait)
					if err == nil {
						defer c.Close()
						linktest.Must(t, c.SetDeadline(time.Now().Add(wait)))
						_, err = c.Read(make([]byte, 1))
					}
					if got.Unsure || got.Dropped != (err != nil) {
						t.Fatalf("%s\nport %d: the kernel says %v, the prediction %+v", script, p.DstPort, err, got)
					}
				})
			}
		})
	}
}

// TestDivertedByRealRules reads each kind of rule from the kernel, for a packet that the namespace would forward.
func TestDivertedByRealRules(t *testing.T) {
	const nat, mangle = "type nat hook prerouting priority -100", "type filter hook prerouting priority -150"
	// NET stands for the addresses without their last digit, and <> for the brackets of an IPv6 address.
	for _, c := range []struct {
		chain, nft, iptables string
		diverted             bool
	}{
		{nat, "redirect to :3128", "REDIRECT --to-ports 3128", true},
		{nat, "redirect", "REDIRECT", true},
		{nat, "dnat IP to NET7", "DNAT --to NET7", false},
		{nat, "dnat IP to <NET7>:81", "DNAT --to <NET7>:81", false},
		{nat, "dnat IP to NET7-NET9", "DNAT --to NET7-NET9", true},
		{nat, "dnat IP to <NET7>:70-90", "DNAT --to <NET7>:70-90", true},
		{nat, "meta length 60 dnat IP to NET7", "DNAT --to NET7 -m length --length 60", true},
		{nat, "dnat IP prefix to NET0/23", "NETMAP --to NET0/23", true},
		{mangle, "tproxy to :3128", "TPROXY --on-port 3128", true},
	} {
		for i, tool := range []string{"nft", "nft", "iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"} {
			script := fmt.Sprintf("nft 'table inet t { chain p { %s; tcp dport 80 %s; }; }'", c.chain, c.nft)
			if tool != "nft" {
				script = fmt.Sprintf("%s -t %s -A PREROUTING -p tcp -j %s", tool, map[string]string{nat: "nat", mangle: "mangle"}[c.chain], c.iptables)
			}
			prefix, words := "192.0.2.", []string{" IP ", " ip ", "<", "", ">", ""}
			if i%2 == 1 {
				prefix, words = "2001:db8::", []string{" IP ", " ip6 ", "<", "[", ">", "]"}
			}
			script = strings.NewReplacer(append(words, "NETMAP", "NETMAP", "NET", prefix)...).Replace(script)
			t.Run(tool, func(t *testing.T) {
				linktest.Need(t, tool)
				linktest.Enter(t)
				sh(t, script)
				p := syn(prefix, 80)
				p.ToLocal = false
				if r := predict(t, p); (r.Diverted != nil) != c.diverted {
					t.Errorf("%s: diverted by %v, to %v", script, r.Diverted, r.Targets)
				}
			})
		}
	}
}

// kube-proxy's DNAT rules for a Service with session affinity record the client. They apply to every packet.
func TestRecentBeforeDNAT(t *testing.T) {
	for match, diverted := range map[string]bool{"--set": false, "! --set": false, "--rcheck": true} {
		for _, tool := range []string{"iptables-nft", "iptables-legacy"} {
			t.Run(tool+" "+match, func(t *testing.T) {
				linktest.Need(t, tool)
				linktest.Enter(t)
				sh(t, fmt.Sprintf("%s -t nat -A PREROUTING -p tcp -m recent %s -j DNAT --to 192.0.2.7", tool, match))
				p := syn("192.0.2.", 80)
				p.ToLocal = false
				r := predict(t, p)
				mayMatch := match != "! --set"
				if (r.Diverted != nil) != diverted || (len(r.Targets) > 0) != mayMatch {
					t.Errorf("diverted by %v, to %v", r.Diverted, r.Targets)
				}
			})
		}
	}
}

func TestResult(t *testing.T) {
	input := func(rules string) string {
		return "nft 'table inet t { chain i { type filter hook input priority 0; " + rules + "; }; }'"
	}
	for script, want := range map[string]string{
		input("policy drop"):                                                                           "dropped the policy of chain i (nftables, table inet t)",
		input("counter; numgen random mod 9 0 drop"):                                                   "unsure rule 2 of chain i (nftables, table inet t)",
		input("policy drop; meta length < 99 accept"):                                                  "unsure rule 1 of chain i (nftables, table inet t)",
		input("meta length < 99 drop; drop"):                                                           "dropped rule 2 of chain i (nftables, table inet t)",
		input("@th,96,32 & 0x60000 == 0x20000 drop"):                                                   "dropped rule 1 of chain i (nftables, table inet t)",
		input("drop") + "; nft 'add table inet t { flags dormant; }'":                                  "[]",
		"nft 'table netdev t { chain i { type filter hook ingress device eth0 priority 0; drop; }; }'": "dropped rule 1 of chain i (nftables, table netdev t)",
		"iptables-legacy -t raw -A PREROUTING -p tcp -j DROP":                                          "dropped rule 1 of chain PREROUTING (iptables-legacy, table raw)",
		"iptables-legacy -t nat -A PREROUTING -p tcp -j REDIRECT --to 443":                             "[192.0.2.1:443]",
		"iptables-nft -t nat -A PREROUTING -p tcp -j DNAT --to 192.0.2.7:8":                            "[192.0.2.7:8]",
	} {
		t.Run(want, func(t *testing.T) {
			server(t)
			sh(t, script)
			r := predict(t, syn("192.0.2.", 80))
			got := fmt.Sprint(r.Targets)
			if r.Unsure {
				got = "unsure " + r.Rule.String()
			} else if r.Dropped {
				got = "dropped " + r.Rule.String()
				sh(t, r.Rule.List())
			}
			if got != want {
				t.Errorf("%s: got %s", script, got)
			}
		})
	}
}
