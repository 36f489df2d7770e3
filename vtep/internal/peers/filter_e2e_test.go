//go:build e2e

package peers

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/underlay"
)

func sh(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// TestRulings loads real rules, and checks what they demand of the fast path.
func TestRulings(t *testing.T) {
	linktest.Need(t, "nft", "iptables-nft", "iptables-legacy", "ip6tables-nft", "ip6tables-legacy")
	const (
		open, leased = "", "leased"
		strict       = "leased strict"
		renewed      = "leased renewed"
		metered      = "leased metered"
		sockets      = "sockets"
	)
	chain := func(hook, rules string) string {
		return "nft 'table inet fw { set banned { type ipv4_addr; flags timeout; }; limit flood { rate over 9/second; }; " +
			"chain log_it { limit rate 1/minute log; }; " +
			"chain c { type filter hook " + hook + " priority 0; " + rules + "; }; }'"
	}
	input := func(rules string) string { return chain("input", rules) }
	rows := map[string]string{
		"true":                          open,
		chain("forward", "policy drop"): open,
		input("policy drop; ct state established accept; iif lo accept; tcp dport 22 accept; udp dport 4789 accept"): open,
		input("policy drop; ct state new udp dport 4789 accept"):                                                     open,
		input("policy drop; iifname eth0 ip saddr 192.0.2.0/24 accept"):                                              open,
		input("ct state new udp dport 4789 drop"):                                                                    open, // the datagrams are untracked
		input("ct state { new, invalid } drop"):                                                                      open,
		input("ip saddr 192.0.2.3 drop"):                                                                             open,
		input("tcp dport 22 ip saddr @banned drop"):                                                                  open,
		input("udp dport 53 @th,160,8 1 drop"):                                                                       open,
		input("policy drop; udp dport 4789 accept; limit rate 1/second accept"):                                      open,

		input("policy drop"):                                                                      strict,
		input("ip saddr 192.0.2.2 drop"):                                                          strict,
		chain("output", "ip daddr 192.0.2.2 reject"):                                              strict,
		chain("prerouting", "udp dport 4789 drop"):                                                strict,
		chain("postrouting", "udp dport 4789 drop"):                                               strict,
		chain("ingress device eth0", "udp dport 4789 drop"):                                       strict,
		strings.Replace(chain("ingress device eth0", "udp dport 4789 drop"), "inet", "netdev", 1): strict,
		strings.Replace(input("policy drop"), "fw", "overlayd-mine", 1):                           strict,

		input("udp dport 4789 @th,96,24 5043 drop"):                             strict,
		input("policy drop; udp dport 4789 @ih,32,24 { 5042, 50430 } accept"):   strict,
		input("udp dport 4789 @nh,256,24 5043 drop"):                            strict,
		input("udp dport 4789 @th,96,24 5043 meta mark set 1; mark 1 drop"):     strict,
		input("udp sport < 1024 drop"):                                          leased,
		input("limit rate 1/second jump log_it; udp sport < 1024 drop"):         leased,
		input("ip saddr @banned drop"):                                          renewed,
		input(`meta hour "01:00"-"02:00" drop`):                                 renewed,
		input("udp dport 4789 @th,96,24 7 drop; @th,368,32 0x0a2a000b drop"):    sockets,
		input("udp dport 4789 limit rate over 10/second drop"):                  metered,
		input("meta l4proto udp limit rate over 100000/second drop"):            metered,
		input("limit name flood drop"):                                          metered,
		input("quota over 1 mbytes drop"):                                       metered,
		input("meter m { ip saddr limit rate over 9/second } drop"):             metered,
		input("limit rate over 9/second drop; udp length > 1000 drop"):          sockets,
		input("udp length > 1000 limit rate over 9/second drop"):                sockets,
		input("udp dport 4789 udp length > 1000 drop"):                          sockets,
		input("udp dport 4789 meta length > 1000 meta mark set 1; mark 1 drop"): sockets,
	}
	for _, kind := range []string{"nft", "legacy"} {
		for rule, want := range map[string]string{
			"-t nat -A POSTROUTING -j MASQUERADE":                                  open,
			"-A INPUT -p tcp -m recent --rcheck -j DROP":                           open,
			"-t raw -A PREROUTING -p udp --dport 4789 -j DROP":                     strict,
			"-A OUTPUT -p udp -m u32 --u32 '0>>22&0x3C@12>>8=5043' -j DROP":        strict,
			"-A INPUT -p udp -m u32 --u32 '32>>8=5043' -j DROP":                    strict,
			"-A INPUT -m recent --rcheck -j DROP":                                  renewed,
			"-A INPUT -p udp -m u32 --u32 '0>>22&0x3C@42=0x0a2a000b' -j DROP":      sockets,
			"-A INPUT -p udp -m string --algo bm --string secret -j DROP":          sockets,
			"-A INPUT -p udp -m statistic --mode nth --every 2 --packet 0 -j DROP": metered,
		} {
			rows["iptables-"+kind+" "+rule] = want
		}
		rows["ip6tables-"+kind+" -A INPUT -s 2001:db8::2 -j DROP"] = strict
		rows["ip6tables-"+kind+" -A INPUT -s 2001:db8::/32 -m u32 --u32 '52>>8=5043' -j DROP"] = strict
	}
	for script, want := range rows {
		t.Run("", func(t *testing.T) {
			enterHost(t)
			sh(t, script)
			p := path{"eth0", here, there, anyVNI, false}
			if strings.HasPrefix(script, "ip6") {
				p.local, p.remote = netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
			}
			f := readFirewall(header.VXLANPort, health.New(slog.New(slog.DiscardHandler)))
			r := f.on(p)
			var words []string
			for i, word := range []string{"leased", "strict", "renewed", "metered"} {
				if r.filter&(tables.Leased<<i) != 0 {
					words = append(words, word)
				}
			}
			if r.byContent {
				words = []string{sockets}
			}
			if got := strings.Join(words, " "); got != want {
				t.Errorf("%s: got %q, want %q", script, got, want)
			}
			if !strings.Contains(script, "5043") {
				return
			}
			for vni, accepted := range map[addr.VNI]bool{5042: true, 5043: false} {
				if p.vni = vni; !r.byVNI || (f.on(p).filter == 0) != accepted {
					t.Errorf("%s: %+v, and for VNI %v %+v", script, r, vni, f.on(p))
				}
			}
		})
	}
}

// TestFilterOfEachAddress gives a peer three addresses, and this host two of IPv4 and one of IPv6. It sends over IPv4.
func TestFilterOfEachAddress(t *testing.T) {
	linktest.Need(t, "nft", "ip")
	spare, here6, there6 := netip.MustParseAddr("192.0.2.9"), netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
	const open, strict, banned = "0", "3", "7" // values of tables.Filter
	const sockets, closed = "sockets", " except to [192.0.2.9]"
	for _, tt := range []struct {
		rules   string
		blocked netip.Addr
		want    [4]string // to the peer; from there, second and there6
	}{
		{rules: "accept", want: [4]string{open, open, open, open}},
		{rules: "meta nfproto ipv6 udp dport 4789 drop", want: [4]string{open, open, open, strict}},
		{rules: "policy drop; ip saddr 192.0.2.2 udp dport 4789 accept", want: [4]string{open, open, strict, strict}},
		{rules: "iifname eth1 drop", want: [4]string{open, open, open, strict}},
		{rules: "ip daddr 192.0.2.9 drop", want: [4]string{open, open + closed, open + closed, open}},
		{rules: "ip daddr 192.0.2.1 drop", want: [4]string{strict, sockets, sockets, open}},
		{rules: "meta nfproto ipv6 udp length > 1000 drop", want: [4]string{open, open, open, sockets}},
		{rules: "udp dport 4789 @th,96,24 7 drop", want: [4]string{strict, strict, strict, strict}},
		{rules: "meta nfproto ipv6 drop; udp dport 4789 @th,96,24 7 drop", want: [4]string{strict, strict, strict, sockets}},
		{rules: "accept", blocked: there6, want: [4]string{open, open, open, banned}},
	} {
		t.Run("", func(t *testing.T) {
			enterHost(t)
			sh(t, `ip addr add 192.0.2.9/24 dev eth0; ip link add eth1 up type veth peer wire1; ip link set wire1 up
				ip addr add 2001:db8::1/64 dev eth1 nodad; nft 'table inet fw { chain c { type filter hook input priority 0; `+tt.rules+`; }; }'`)
			linktest.Carrier(t, "eth1")
			h := health.New(slog.New(slog.DiscardHandler))
			fast := &fastRoutes{
				cfg: &Config{Tables: forward.NewTables(), Health: h}, firewall: readFirewall(header.VXLANPort, h), blocked: map[netip.Addr]bool{tt.blocked: true},
				host: &host{port: header.VXLANPort, endpoints: Endpoints{&underlay.Endpoint{Local: here}, {Local: spare}, {Local: here6}}}, routes: new(route.Resolver),
			}
			p := &peer{id: fast.cfg.Tables.AddVTEP(there, 1500), status: Status{Address: there, Remote: there}}
			p.networks = map[*network]bool{{Network: Network{VNI: 42}}: true}
			fast.cfg.Tables.SetVTEP(p.id, forward.VTEPAddress{Addr: there, Path: 1500, Accept: []netip.Addr{second, there6}})
			route := &tables.Route{Local: here, Peer: there}
			fast.setFilter(route, p, "eth0")
			got := [4]string{fmt.Sprint(route.Filter), sockets, sockets, sockets}
			for i, a := range []netip.Addr{there, second, there6} {
				if f, ok := route.From[a]; ok {
					got[i+1] = fmt.Sprint(f) + textIf(route.Closed[a] != nil, " except to ", route.Closed[a])
				}
			}
			if got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.rules, got, tt.want)
			}
		})
	}
}

// A change ends the leases while FollowFirewall is still busy with the previous one.
func TestRevokesWhileBusy(t *testing.T) {
	linktest.Need(t, "nft")
	enterHost(t)
	cfg := Config{Tables: forward.NewTables(), Port: header.VXLANPort, Health: health.New(slog.New(slog.DiscardHandler))}
	fast, err := tables.Open(tables.Config{Port: cfg.Port, Tables: cfg.Tables, Health: cfg.Health})
	linktest.Must(t, err)
	defer fast.Close()
	cfg.Fast = fast
	table, err := New(cfg, nil)
	linktest.Must(t, err)
	// Only this goroutine is in the namespace, and it has to run FollowFirewall.
	shell := exec.Command("sh", "-e")
	commands, err := shell.StdinPipe()
	linktest.Must(t, err, shell.Start())
	ctx, cancel := context.WithTimeout(t.Context(), linktest.Patience)
	table.mu.Lock() // the first reading of the rules cannot finish
	go func() {
		defer table.mu.Unlock()
		defer cancel()
		for i := range tables.Epoch(3) {
			if !loop.Until(ctx, time.Millisecond, func() bool { return fast.Epoch() > i }) {
				t.Errorf("change %d has not ended the leases", i)
				return
			}
			fmt.Fprintf(commands, "nft add table inet fw%d\n", i)
		}
	}()
	table.FollowFirewall(ctx)
	table.mu.Lock() // waits for the goroutine
	defer table.mu.Unlock()
	linktest.Must(t, commands.Close(), shell.Wait())
}

// The digest must change with the rules, and not with their counters: each change revokes the leases.
func TestLegacyDigest(t *testing.T) {
	linktest.Need(t, "iptables-legacy", "ip6tables-legacy")
	enterHost(t)
	poller := firewall.NewLegacyPoller()
	defer poller.Close()
	digest := func() uint64 {
		d, err := poller.Digest(isFirewall)
		linktest.Must(t, err)
		return d
	}
	for _, tool := range []string{"iptables-legacy", "ip6tables-legacy"} {
		before := digest()
		sh(t, tool+" -A OUTPUT -p udp -m limit --limit 1/s")
		added := digest()
		sh(t, tool+" -t nat -A POSTROUTING -j MASQUERADE")
		for _, a := range []string{"127.0.0.1:0", "[::1]:0"} {
			c := linktest.UDP(t, netip.MustParseAddrPort(a))
			_, err := c.WriteTo(nil, c.LocalAddr())
			linktest.Must(t, err)
		}
		if added == before || digest() != added {
			t.Errorf("%s: the digest was %x, %x with a rule, and %x after NAT and traffic", tool, before, added, digest())
		}
	}
}
