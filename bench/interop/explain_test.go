//go:build e2e

package interop

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// earPort is where the containers of TestExplain listen.
const earPort = 7000

// ear is a container that sends numbered datagrams and records those that it receives.
type ear struct {
	*container
	member *member
	mouth  *net.UDPConn

	mu     sync.Mutex
	socket *net.UDPConn // nil: nobody listens
	heard  map[uint64]bool
}

func (e *ear) open(t *testing.T, port int) (c *net.UDPConn) {
	t.Helper()
	on(t, e, func() (err error) { c, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port}); return err })
	return c
}

func (e *ear) listen(t *testing.T) {
	t.Helper()
	c := e.open(t, earPort)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.socket = c
	go func() {
		var b [8]byte
		for {
			n, err := c.Read(b[:])
			if err != nil {
				return
			}
			if n == len(b) {
				e.mu.Lock()
				e.heard[binary.BigEndian.Uint64(b[:])] = true
				e.mu.Unlock()
			}
		}
	}()
}

func (e *ear) deafen() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.socket != nil {
		e.socket.Close()
		e.socket = nil
	}
}

func (e *ear) has(number uint64) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.heard[number]
}

// reaches sends a datagram again and again until it comes, or until the time is over.
func (e *ear) reaches(to *ear, most time.Duration) bool {
	return e.reachesAt(to, netip.AddrPortFrom(to.ip, earPort), most)
}

// reachesAt is reaches by another address.
func (e *ear) reachesAt(to *ear, at netip.AddrPort, most time.Duration) bool {
	number := rand.Uint64()
	b := binary.BigEndian.AppendUint64(nil, number)
	for end := time.Now().Add(most); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		_, _ = e.mouth.WriteToUDPAddrPort(b, at) // only arrival matters
		if to.has(number) {
			return true
		}
	}
	return to.has(number)
}

// agrees waits until overlayctl explain matches the fate of a real datagram. It must do so once a fault has taken
// effect.
func agrees(ctx context.Context, from, to *ear) (drops string, err error) {
	const patience = time.Minute
	client := api.NewClient(from.member.socket)
	defer client.Close()
	for end := time.Now().Add(patience); ; {
		res, err := client.Explain(ctx, &overlaydv1.ExplainRequest{From: from.ip.String(), To: to.ip.String(), Protocol: "udp", Port: earPort})
		if err != nil {
			return "", err
		}
		window := 5 * time.Second
		if res.Outcome == api.OutcomeDrops {
			window = 200 * time.Millisecond
		}
		last := res.Steps[len(res.Steps)-1]
		came := from.reaches(to, window)
		switch {
		case came && res.Outcome == api.OutcomePasses:
			return "", nil
		case res.Outcome == api.OutcomeDrops && (!came || last.Reply): // an ear sends no reply
			return last.Check, nil
		case time.Now().After(end):
			return "", fmt.Errorf("from %v to %v: it came: %v; explained as %q: %v", from.ip, to.ip, came, res.Outcome, res.Steps)
		}
	}
}

// TestExplain injects random faults and compares overlayctl explain with real datagrams for random container pairs. The
// soak tests 200 pairs. Other runs stop after a few seconds.
func TestExplain(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	const (
		atOnce = 10
		soaked = 200
		most   = 8 * time.Second
	)
	hosts, l := members(t, lab.IPv4, 2, nil)
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	var ears []*ear
	places := slices.Repeat(hosts, 3)
	for i, c := range attach(t, places) {
		e := &ear{container: c, member: places[i], heard: map[uint64]bool{}}
		e.mouth = e.open(t, 0)
		e.listen(t)
		t.Cleanup(func() { e.deafen(); e.mouth.Close() })
		ears = append(ears, e)
	}
	explainsBeyond(t, hosts, ears)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	one := func() *ear { return ears[random.IntN(len(ears))] }
	var hot [][2]*ear // pairs that a fault is about
	other := func(e *ear) *ear {
		for {
			if o := one(); o != e {
				hot = append(hot, [2]*ear{e, o})
				return o
			}
		}
	}
	at := func(p place, format string, args ...any) func() {
		return func() { shell(t, p, fmt.Sprintf(format, args...)) }
	}
	faults := []func() (name string, put, take func()){
		func() (string, func(), func()) {
			e := one()
			return "down " + e.name, at(e, "ip link set eth0 down"), at(e, "ip link set eth0 up")
		},
		func() (string, func(), func()) {
			e := one()
			o := other(e)
			return "blackhole " + e.name, at(e, "ip route replace blackhole %v/32", o.ip), at(e, "ip route del blackhole %v/32", o.ip)
		},
		func() (string, func(), func()) {
			e := one()
			o := other(e)
			hot[len(hot)-1] = [2]*ear{o, e}
			return "filter " + e.name, at(e, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1; ip route replace unreachable %v/32 metric 7", o.ip),
				at(e, "sysctl -qw net.ipv4.conf.eth0.rp_filter=0; ip route del unreachable %v/32 metric 7", o.ip)
		},
		func() (string, func(), func()) {
			e := one()
			o := other(e)
			return "MAC " + e.name, at(e, "ip neigh replace %v lladdr 02:00:00:00:00:99 dev eth0 nud permanent", o.ip), at(e, "ip neigh del %v dev eth0 || true", o.ip)
		},
		func() (string, func(), func()) {
			e := one()
			return "deaf " + e.name, e.deafen, func() { e.deafen(); e.listen(t) }
		},
		func() (string, func(), func()) {
			from := hosts[random.IntN(len(hosts))]
			return "path from " + from.host.Name(), at(l.Router(), "nft 'table inet fault { chain forward { type filter hook forward priority 0; ip saddr %s udp dport 4789 drop; }; }'", from.address()),
				at(l.Router(), "nft delete table inet fault")
		},
	}
	pairs, dropped := 0, map[string]int{}
	soak := os.Getenv("OVERLAYD_SOAK") != ""
	for begin := time.Now(); pairs == 0 || soak && pairs < soaked || !soak && time.Since(begin) < most; {
		var (
			names []string
			ends  []func()
			work  sync.WaitGroup
			mu    sync.Mutex
		)
		hot = nil
		for _, i := range random.Perm(len(faults))[:random.IntN(4)] {
			name, put, take := faults[i]()
			put()
			names, ends = append(names, name), append(ends, take)
		}
		known := hot
		for i := range atOnce {
			from := one()
			to := other(from)
			if i < len(known) {
				from, to = known[i][0], known[i][1]
			}
			work.Go(func() {
				drops, err := agrees(t.Context(), from, to)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					t.Errorf("with %s: %v", strings.Join(names, ", "), err)
				}
				dropped[drops]++
			})
		}
		work.Wait()
		pairs += atOnce
		for _, end := range slices.Backward(ends) {
			end()
		}
		if t.Failed() {
			break
		}
	}
	t.Logf("%d pairs; dropped by %v", pairs, dropped)
}

// explainsBeyond checks explain for traffic that leaves the network, and with a test packet.
func explainsBeyond(t *testing.T, hosts []*member, ears []*ear) {
	t.Helper()
	const published = 8080
	hosts[1].ctl("endpoint", "update", network, "web2", "--publish", fmt.Sprintf("%d:%d/udp", published, earPort))
	explain := func(want int, words string, args ...string) {
		t.Helper()
		settled(t, fmt.Sprintf("overlayctl explain %v to say %q", args, words), func() (bool, string) {
			out, errs, code := hosts[0].try(append([]string{"explain"}, args...)...)
			if text := strings.Join(strings.Fields(out), " "); code != want || !strings.Contains(text, words) {
				return false, fmt.Sprintf("%d, %s%s", code, out, errs)
			}
			t.Log(out)
			return true, ""
		})
	}
	lead := fmt.Sprintf("this host forwards it (DNAT) to %v:%d", ears[1].ip, earPort)
	explain(0, lead, "web1", hosts[1].address(), fmt.Sprintf("udp/%d", published))
	if !ears[0].reachesAt(ears[1], netip.AddrPortFrom(netip.MustParseAddr(hosts[1].address()), published), linktest.Patience) {
		t.Error("a published port leads nowhere")
	}
	explain(0, lead, hosts[0].address(), "n2", fmt.Sprintf("udp/%d", published))
	explain(0, "It should arrive.", "n1", "web2", fmt.Sprintf("udp/%d", earPort))
	explain(1, "no container has published it", "web1", "n2", "udp/8081")
	explain(0, "overlayd's DNS server", "web1", "169.254.53.53", "udp/53")
	explain(1, "metadata_closed", "web1", "169.254.169.254", "tcp/80")
	explain(1, "not_published", "203.0.113.99", "web2", fmt.Sprintf("udp/%d", earPort))
	for _, to := range []string{"web2", "web3"} { // on the other host, and on the same
		explain(0, "container "+to+": seen", "web1", to, fmt.Sprintf("udp/%d", earPort), "--send")
	}
	// The daemon does not know this namespace, so overlayctl follows the packet itself.
	stranger := linktest.Named(t, "stranger")
	on(t, hosts[0].host, func() error {
		if out, errs, code := hosts[0].try("explain", stranger, "127.0.0.1:81"); code != 1 || !strings.Contains(out, "no program listens on port 81") {
			return fmt.Errorf("explain from a namespace without an endpoint: %d, %s%s", code, out, errs)
		}
		return nil
	})
	// No prediction covers these two.
	port := fmt.Sprintf("udp/%d", earPort)
	shell(t, ears[0], fmt.Sprint("ip rule add pref 9 ipproto udp prohibit dport ", earPort))
	explain(1, "container web1: LOST: drops it Why: a route or a routing rule", "web1", "web2", port, "--send")
	shell(t, ears[0], "ip rule del pref 9")
	shell(t, ears[1], "nft 'table ip f { chain i { type filter hook input priority 0; udp length 8 drop; }; }'")
	explain(1, "container web2: LOST: its firewall drops it Why: probably rule 1 of chain i (nftables, table ip f)", "web1", "web2", port, "--send")
	shell(t, ears[1], "nft delete table ip f")
	explain(0, "takes a real one It arrives.", "web1", "web2", port, "--send")
}

// TestExplainHairpin routes from one container to another of its network through the gateway interface of a host.
func TestExplainHairpin(t *testing.T) {
	linktest.Need(t, "ip")
	hosts, _ := members(t, lab.IPv4, 2, nil)
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--gateway", "10.42.0.1", "--internal=false")
	containers := attach(t, append(hosts, hosts[0]))
	meet(t, containers)
	gateways := []string{"10.42.0.1"}
	for _, m := range regexp.MustCompile(`\(host\) +(\S+)`).FindAllStringSubmatch(hosts[0].ctl("endpoint", "ls"), -1) {
		gateways = append(gateways, m[1])
	}
	if len(gateways) != 1+len(hosts) {
		t.Fatalf("the gateways are %v", gateways)
	}
	client := containers[0]
	shell(t, client, "sysctl -qw net.ipv4.conf.all.accept_redirects=0 net.ipv4.conf.eth0.accept_redirects=0")
	for _, server := range containers[1:] { // on the other host, and on the same
		answerWith(t, server, "server")
		to := server.ip.String() + ":80"
		for _, gateway := range gateways {
			repair := injectFault(t, client, fmt.Sprintf("fault route %v via %s", server.ip, gateway))
			if hosts[0].prints(`(?s)LOST.*source_ip_spoofed.*gateway `+gateway, "explain", "web1", to); dials(client, to, 500*time.Millisecond) {
				t.Errorf("a connection to %s opens through %s", to, gateway)
			}
			repair()
		}
		settled(t, "a direct connection", func() (bool, string) { return dials(client, to, time.Second), to })
		hosts[0].prints(`It should arrive`, "explain", "web1", to)
	}
}

// TestExplainCauses checks the causes that explain has to read from the kernel: by the given address, and by NAT and routing rules.
func TestExplainCauses(t *testing.T) {
	doctortest.Exempt(t, "the faults stay in place")
	linktest.Need(t, "ip", "nft")
	hosts, _ := members(t, lab.IPv4, 2, nil)
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd42::/64")
	containers := attach(t, hosts)
	meet(t, containers)
	hosts[1].ctl("endpoint", "update", network, "web2", "--publish", "8080:80")
	answerWith(t, containers[1], "server")
	says := func(pattern string, args ...string) { // on the server's host, so the client's host has to learn the addresses
		t.Helper()
		hosts[1].prints("(?s)"+strings.ReplaceAll(pattern, " ", `\s+`), append([]string{"explain"}, args...)...)
	}
	six := regexp.MustCompile(`web2\s.*?(fd42:[0-9a-f:]+)`).FindStringSubmatch(hosts[1].ctl("endpoint", "ls"))
	if six == nil {
		t.Fatal("web2 has no IPv6 address")
	}
	shell(t, containers[1], "nft 'table ip6 f { chain i { type filter hook input priority 0; tcp dport 80 drop; }; }'")
	says(`sends it from fd42:.*LOST: its firewall drops it.*not arrive`, "web1", six[1], "80", "--send")
	says(`It should arrive`, "web1", "web2:80")

	// The client's node looks the name up, in the client's files.
	etc := "/etc/netns/" + containers[0].name
	linktest.Must(t, os.WriteFile(etc+"/hosts", []byte("127.0.0.1 localhost\n10.42.0.12 db.example.com\n"), 0o644))
	answerWith(t, containers[0], "client")
	says(`container web2: gets it.*It should arrive`, "web1", "db.example.com:80")
	says(`localhost.*It arrives`, "web1", "localhost:80", "--send")
	says(`LOST.*port 81`, "web1", "localhost:81")
	shell(t, containers[0], "nft 'table ip d { chain o { type filter hook output priority 0; udp dport 53 drop; }; }'")
	says(`cannot resolve web2.*container web1: LOST: its firewall drops it`, "web1", "web2:80")
	shell(t, containers[0], "nft delete table ip d")

	// No prediction covers this rule, and only the server's node sees the reply.
	var echo net.PacketConn
	on(t, containers[1], func() (err error) { echo, err = net.ListenPacket("udp4", ":7"); return err })
	defer echo.Close()
	go func() {
		for _, from, err := echo.ReadFrom(nil); err == nil; _, from, err = echo.ReadFrom(nil) {
			_, _ = echo.WriteTo([]byte("echo"), from)
		}
	}()
	says(`got its reply.*It arrives`, "web1", "web2:7/udp", "--send")
	shell(t, containers[1], "nft 'table ip u { chain o { type filter hook output priority 0; udp length 12 drop; }; }'")
	says(`container web2: LOST: its firewall drops the reply.*It fails`, "web1", "web2:7/udp", "--send")

	shell(t, containers[1], "nft 'table ip n { chain p { type nat hook prerouting priority dstnat; tcp dport 81 redirect to :15001; }; }'")
	says(`LOST.*rule 1 of chain p .*redirects .*:15001`, "web1", "web2:81")

	shell(t, hosts[1].host, "nft 'table ip n { chain p { type nat hook prerouting priority dstnat; tcp dport 443 redirect to :3128; }; }'")
	says(`UNKNOWN: its firewall may send it to another destination.*rule 1 of chain p .*It is unknown`, "web2", "203.0.113.9:443")

	published := hosts[1].address() + ":8080"
	shell(t, hosts[1].host, "nft 'table ip f { chain f { type filter hook forward priority 0; policy drop; }; }'")
	says(`LOST: its firewall drops it.*Remedy.*dnat`, "203.0.113.9", published)
	shell(t, hosts[1].host, "nft delete table ip f; ip link add tun0 up type veth peer name vpn; ip link set vpn up; ip route add 10.0.0.0/8 dev tun0 table 7; ip rule add not fwmark 7 lookup 7 pref 20000")
	says(`LOST: sends the reply away from the client, by tun0.*table 7.*rule 20000.*to 10.42.0.0/24 lookup main pref 19999`, "web2", "203.0.113.9:80")
	says(`LOST: sends it by tun0, and not to container web2`, "203.0.113.9", published)
	shell(t, hosts[1].host, "ip route del 10.0.0.0/8 table 7; ip route add throw 10.0.0.0/8 table 7; ip route add throw "+
		hosts[0].address()+" table 7; ip route add default dev tun0 table 7")
	says(`UNKNOWN: would send the reply by tun0`, "203.0.113.9", published)
}

// TestExplainIndirect follows packets that do not end at the address which the client uses, or that a host stops.
func TestExplainIndirect(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	hosts, _ := members(t, lab.IPv4, 3, nil)
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--internal=false")
	containers := attach(t, hosts)
	meet(t, containers)
	client, balancer, backend := containers[0], containers[1], containers[2]
	answerWith(t, balancer, "balancer")
	answerWith(t, backend, "backend")
	says := func(pattern string, args ...string) {
		t.Helper()
		hosts[0].prints("(?s)"+strings.ReplaceAll(pattern, " ", `\s+`), append([]string{"explain", "web1"}, args...)...)
	}

	const floating = "10.42.0.100"
	hosts[1].ctl("endpoint", "update", network, "web2", "--allow-address", floating)
	shell(t, balancer, "ip address add "+floating+" dev eth0")
	settled(t, "the floating address", func() (bool, string) { return dials(client, floating+":80", time.Second), floating })
	says(`container web2: gets it.*It arrives`, floating+":80", "--send")

	shell(t, balancer, "sysctl -qw net.ipv4.ip_forward=0")
	shell(t, client, fmt.Sprint("ip route add 203.0.113.7 via ", balancer.ip))
	says(`container web2: LOST.*does not forward`, "203.0.113.7:80", "--send")

	shell(t, balancer, fmt.Sprintf(`sysctl -qw net.ipv4.ip_forward=1; nft 'table ip n {
		chain p { type nat hook prerouting priority dstnat; tcp dport 90 dnat to %v:80; tcp dport 91 dnat to %[1]v:81; }
		chain m { type nat hook postrouting priority srcnat; }; }'`, backend.ip))
	says(`container web2: LOST: overlayd drops it as source_ip_spoofed`, "web2:90", "--send")
	shell(t, balancer, "nft add rule ip n m masquerade")
	says(`container web2: forwards it.*NAT translates.*It arrives`, "web2:90", "--send")
	says(`container web2: forwards it.*container web3: LOST.*port 81`, "web2:91", "--send")
	proxyTo(t, balancer, "92", backend.ip.String()+":81")
	says(`container web2: WARNING: accepts it.*container web3: LOST.*port 81`, "web2:92", "--send")

	shell(t, hosts[0].host, fmt.Sprintf("ip route prepend default $(ip -o route get %v | grep -o 'dev [^ ]*')", client.ip))
	says(`this host: LOST.*the default route leads to ov.*route del default`, "203.0.113.9:80", "--send")
	shell(t, hosts[0].host, "ip route del default scope link")

	repair := injectFault(t, hosts[1].host, "fault reject input udp dport 4789")
	says(`n2, this host: LOST: its firewall drops incoming VXLAN.*chain input`, "web2:80")
	repair()
}
