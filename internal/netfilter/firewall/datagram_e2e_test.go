//go:build e2e

package firewall

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// direction is the way of datagrams between the host under test and its peer.
type direction struct {
	name      string
	hooks     []Hook
	hookNames []string
	// The last digits of the addresses.
	sources, destinations []string
}

func directions() (in, out direction) {
	host, peer := []string{"1"}, []string{"2", "3"}
	return direction{"incoming", []Hook{Prerouting, Input}, []string{"prerouting", "input"}, peer, host},
		direction{"outgoing", []Hook{Output, Postrouting}, []string{"output", "postrouting"}, host, peer}
}

// family is an address family. words replaces the placeholders of a vocabulary.
type family struct {
	prefix, iptables string
	words            *strings.Replacer
}

func families() (ipv4, ipv6 family) {
	return family{"192.0.2.", "iptables", strings.NewReplacer("NET", "192.0.2.", "IP ", "ip ", "ADDRESS", "ipv4_addr", "L4", "0>>22&0x3c@0")},
		family{"2001:db8::", "ip6tables", strings.NewReplacer("NET", "2001:db8::", "IP ", "ip6 ", "ADDRESS", "ipv6_addr", "L4", "40")}
}

// flow is a pair of sockets.
type flow struct{ from, to *net.UDPConn }

func addressOf(c *net.UDPConn) netip.AddrPort { return c.LocalAddr().(*net.UDPAddr).AddrPort() }

// trial sends datagrams through the rules of the test's namespace, and compares their fate with predictions.
type trial struct {
	t *testing.T
	direction
	family
	flows []flow

	sent     uint32
	mustDrop map[uint32]string // by the number of a datagram: the report for the case that it arrives
	// The numbers of predictions of each kind.
	accepted, dropped, unsure int
}

func newTrial(t *testing.T, d direction, f family) *trial {
	peer := server(t)
	sh(t, fmt.Sprintf(`ip -n %[1]s address add 192.0.2.3/24 dev eth0
		ip -n %[1]s address add 2001:db8::3/64 dev eth0 nodad
		ip -n %[1]s neighbour add 192.0.2.1 dev eth0 lladdr 02:00:00:00:00:01
		for a in 192.0.2.2 192.0.2.3 2001:db8::3; do ip neighbour add $a dev eth0 lladdr 02:00:00:00:00:02; done
		nft 'table inet conntrack { chain c { ct state new; }; }' # it keeps conntrack on, as any real firewall does`, peer))
	linktest.Carrier(t, "eth0")
	linktest.In(t, peer, func() { linktest.Carrier(t, "eth0") })
	open := func(digits []string, ports ...uint16) (all []*net.UDPConn) {
		for _, digit := range digits {
			for _, port := range ports {
				listen := func() {
					all = append(all, linktest.UDP(t, netip.AddrPortFrom(netip.MustParseAddr(f.prefix+digit), port)))
				}
				if digit == "1" {
					listen()
				} else {
					linktest.In(t, peer, listen)
				}
			}
		}
		return all
	}
	tr := &trial{t: t, direction: d, family: f, mustDrop: map[uint32]string{}}
	receivers := open(d.destinations, 53, 4789)
	for _, from := range open(d.sources, 999, 50000, 50001) {
		for _, to := range receivers {
			tr.flows = append(tr.flows, flow{from, to})
		}
	}
	return tr
}

// load replaces the table of nftables, and returns the script that does it.
func (tr *trial) load(table string) string {
	script := "nft -f - <<'E'\ntable inet t; delete table inet t\n" + tr.words.Replace(table) + "\nE\n"
	sh(tr.t, script)
	return script
}

// restore replaces tables of iptables, and returns the script that does it. backend is nft or legacy.
func (tr *trial) restore(backend, tables string) string {
	script := fmt.Sprintf("%s-%s-restore <<'E'\n%sE\n", tr.iptables, backend, tr.words.Replace(tables))
	sh(tr.t, script)
	return script
}

// views returns what a caller may know of a datagram: everything, all but its source port, and what the fast path knows of all peers.
func (tr *trial) views(f flow, header []byte) []Packet {
	from, to := addressOf(f.from), addressOf(f.to)
	all := Packet{Src: from.Addr(), Dst: to.Addr(), Protocol: unix.IPPROTO_UDP, SrcPort: from.Port(), DstPort: to.Port(), Payload: string(header), Lasting: true}
	if tr.hooks[0] == Prerouting {
		all.In, all.ToLocal = "eth0", true
	} else {
		all.Out, all.FromLocal = "eth0", true
	}
	anyPort := all
	anyPort.SrcPort = 0
	anyPeer := anyPort
	anyPeer.Payload = ""
	if all.ToLocal {
		anyPeer.Src = netip.Addr{}
	} else {
		anyPeer.Dst = netip.Addr{}
	}
	return []Packet{all, anyPort, anyPeer}
}

// check sends a datagram on each flow. The rules are those that the script has loaded.
func (tr *trial) check(script string, random *rand.Rand) {
	tr.t.Helper()
	rules, err := Read(nil)
	linktest.Must(tr.t, err)
	for _, f := range tr.flows {
		tr.sent++
		header := []byte{8, 0, 0, 0, 0, 0, byte(42 + random.IntN(2)), 0} // of VXLAN
		datagram := binary.BigEndian.AppendUint32(header, tr.sent)
		datagram = append(datagram, make([]byte, 200*random.IntN(2))...)

		var mustArrive string
		for view, p := range tr.views(f, header) {
			r := rules.Through(p, tr.hooks...)
			about := fmt.Sprintf("%s%v to %v, %d bytes, in view %d, by %v", script, addressOf(f.from), addressOf(f.to), len(datagram), view, r.Rule)
			switch {
			case r.Dropped:
				tr.dropped++
				tr.mustDrop[tr.sent] = about
			case r.Unsure:
				tr.unsure++
			default:
				tr.accepted++
				mustArrive = about
			}
		}
		_, _ = f.from.WriteToUDPAddrPort(datagram, addressOf(f.to)) // it fails if a rule of the sender drops it
		if mustArrive != "" && !tr.arrives(f.to, tr.sent) {
			tr.t.Fatalf("the kernel has dropped what is certainly accepted:\n%s", mustArrive)
		}
	}
}

// arrives waits for a datagram. It fails the test for any other that is certainly dropped, so no test waits for a loss.
func (tr *trial) arrives(at *net.UDPConn, wanted uint32) bool {
	tr.t.Helper()
	linktest.Must(tr.t, at.SetReadDeadline(time.Now().Add(10*time.Second)))
	for buffer := make([]byte, 300); ; {
		if _, err := at.Read(buffer); err != nil {
			return false
		}
		number := binary.BigEndian.Uint32(buffer[8:])
		if about, wrong := tr.mustDrop[number]; wrong {
			tr.t.Fatalf("the kernel has passed what is certainly dropped:\n%s", about)
		}
		if number == wanted {
			return true
		}
	}
}

// drain opens the firewall, and reads what the sockets still hold.
func (tr *trial) drain(backend string, random *rand.Rand) {
	script := tr.load("")
	if backend != "" {
		script += tr.restore(backend, "*raw\nCOMMIT\n*mangle\nCOMMIT\n")
	}
	accepted := tr.accepted
	tr.check(script, random)
	if tr.accepted == accepted {
		tr.t.Error("no datagram is predicted to pass an open firewall")
	}
	tr.accepted = accepted
}

// TestCertainResults sends datagrams through random rules. A certain result must be the kernel's, however little is known of the
// datagram: the fast path lets those that are certainly accepted bypass netfilter. RAPID_SEED selects the rules.
//
//test:norace
//test:soak
//test:stock
func TestCertainResults(t *testing.T) {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("RAPID_SEED"), "1"), 10, 64)
	linktest.Must(t, err)
	if seed == 0 {
		seed = rand.Uint64()
	}
	rounds := 60
	switch {
	case os.Getenv("OVERLAYD_SOAK") != "":
		rounds = 1000
	case os.Getenv("OVERLAYD_TEST_GUEST") != "": // under emulation
		rounds = 8
	}
	in, out := directions()
	ipv4, ipv6 := families()
	for i, c := range []struct {
		direction
		family
		backend string // of iptables beside nft; "" = none
	}{{in, ipv4, ""}, {in, ipv6, ""}, {out, ipv4, ""}, {out, ipv6, ""}, {in, ipv4, "nft"}, {out, ipv6, "nft"}, {out, ipv4, "legacy"}, {in, ipv6, "legacy"}} {
		t.Run(fmt.Sprint("seed ", seed, ", ", c.name, " ", c.prefix, " ", c.backend), func(t *testing.T) {
			tr := newTrial(t, c.direction, c.family)
			g := generator{rand.New(rand.NewPCG(seed, uint64(i)))}
			var nftScript string
			for round := range rounds {
				var iptablesScript string
				if c.backend != "" {
					iptablesScript = tr.restore(c.backend, g.iptablesRules(c.hookNames))
				}
				if c.backend == "" || round%2 == 1 { // beside iptables, nft has rules in every second round
					nftScript = tr.load(g.nftRules(c.hookNames))
				} else {
					nftScript = tr.load("")
				}
				tr.check(nftScript+iptablesScript, g.Rand)
				if round%5 == 4 || round == rounds-1 { // before a socket's buffer is full
					tr.drain(c.backend, g.Rand)
				}
			}
			// An interpreter that is always unsure would be right too.
			t.Logf("%d predictions accept, %d drop, and %d are unsure", tr.accepted, tr.dropped, tr.unsure)
			if tr.accepted+tr.dropped < tr.unsure/2 {
				t.Error("too few results are certain")
			}
		})
	}
}

// TestCertainResultsOfPairs has rules in which one changes what another reads. Random rules form each such pair only rarely.
//
//test:norace
//test:stock
func TestCertainResultsOfPairs(t *testing.T) {
	chain := func(name string, priority int, rules string) string {
		return fmt.Sprintf("chain %s { type filter hook prerouting priority %d; %s; }\n", name, priority, rules)
	}
	const raw, conntrack = -300, -200
	untracked := chain("untrack", raw, "notrack")
	needsMark, needsNew := chain("read", 0, "meta mark != 1 drop"), chain("read", 0, "ct state != new drop")
	in, _ := directions()
	ipv4, _ := families()
	for name, chains := range map[string]string{
		"a mark behind a return":           "chain a { udp sport 999 return; meta mark set 1; }\n" + chain("write", raw, "jump a") + needsMark,
		"a mark behind an accept":          chain("write", raw, "udp sport 999 accept; meta mark set 1") + needsMark,
		"a mark behind an accepting chain": "chain a { udp sport 999 accept; }\n" + chain("write", raw, "jump a; meta mark set 1") + needsMark,
		"a mark at the same priority":      chain("write", 0, "meta mark set 1") + needsMark,
		"a drop at the same priority":      needsMark + chain("write", 0, "meta mark set 1"),
		"notrack for some ports":           chain("write", raw, "udp sport 999 notrack") + needsNew,
		"notrack after conntrack":          chain("write", -150, "notrack") + chain("read", 0, "ct state new drop"),
		"notrack after a zone":             chain("write", raw, "ct zone set 1; notrack") + chain("read", 0, "ct state new drop"),
		"the priority of conntrack":        chain("read", conntrack, "ct state invalid drop"),
		"the direction without an entry":   untracked + chain("read", 0, "ct direction original accept; drop"),
		"a copy of a missing ct mark":      untracked + chain("read", 0, "meta mark set ct mark accept; drop"),
		"a copy of a missing socket":       chain("read", 0, "meta mark set meta cgroup accept; drop"),
		"a copy beyond the datagram's end": chain("read", 0, "meta mark set @th,2000,32 accept; drop"),
	} {
		t.Run(name, func(t *testing.T) {
			tr, random := newTrial(t, in, ipv4), rand.New(rand.NewPCG(1, 1))
			tr.check(tr.load("table inet t {\n"+chains+"}"), random)
			tr.drain("", random)
		})
	}
}
