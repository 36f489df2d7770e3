package watch

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	web, db, outside     = "10.0.0.2", "10.0.0.3", "203.0.113.9"
	nameServer, fallback = "192.0.2.53:53", "192.0.2.54:53"
)

var at = netip.MustParseAddrPort

func container(inode uint64, name, address string) *facts.Namespace {
	eth0 := facts.Link{Index: 2, Addresses: []netip.Prefix{netip.MustParsePrefix(address + "/24")}}
	return &facts.Namespace{Inode: inode, Role: facts.Container, Name: name, Links: []facts.Link{{Index: 1}, eth0}}
}

// story feeds packets to the ledger of the container web, in virtual time.
type story struct {
	*ledger
	now    time.Time
	port   uint16
	search []string
	drops  []facts.KernelDrop
	calls  []kerneldrops.FailedCall
	stalls []facts.Stall
}

func (s *story) pass(p packet) {
	d := received
	if p.src.Addr().String() == web && p.icmp == "" {
		d = sent
	}
	if p.dst.Addr().IsLoopback() {
		d = looped
	}
	s.add(&p, d, s.now)
}

// source returns a new port of the client of a server.
func (s *story) source(server string) netip.AddrPort {
	s.port++
	switch to := at(server).Addr(); {
	case to.IsLoopback():
		return netip.AddrPortFrom(to, s.port)
	case to.String() == web:
		return netip.AddrPortFrom(netip.MustParseAddr(outside), s.port)
	}
	return netip.AddrPortFrom(netip.MustParseAddr(web), s.port)
}

func (s *story) syn(server string) packet {
	p := packet{protocol: facts.TCP, src: s.source(server), dst: at(server), flags: header.TCPSyn, seq: uint32(s.port)}
	s.pass(p)
	return p
}

func (s *story) datagram(server string) packet {
	p := packet{protocol: facts.UDP, src: s.source(server), dst: at(server)}
	s.pass(p)
	return p
}

func (s *story) reply(to packet, flags uint8) {
	s.pass(packet{protocol: to.protocol, src: to.dst, dst: to.src, flags: flags | header.TCPAck, ack: to.seq + 1})
}

func (s *story) icmp(about packet, outcome facts.Outcome) {
	about.icmp = outcome
	s.pass(about)
}

// These stand for responses that have no code of their own.
const found, silence = -1, -2

func (s *story) query(server, name string, kind uint16, code int) {
	q := new(dns.Msg).SetQuestion(dns.Fqdn(name), kind)
	p := packet{protocol: facts.UDP, src: s.source(server), dst: at(server)}
	p.payload, _ = q.Pack()
	s.pass(p)
	if code == silence {
		return
	}
	r := new(dns.Msg).SetRcode(q, max(code, 0))
	if code == found {
		record, _ := dns.NewRR(dns.Fqdn(name) + " A " + outside)
		r.Answer = []dns.RR{record}
	}
	response := packet{protocol: facts.UDP, src: asClientSees(p.dst), dst: p.src}
	response.payload, _ = r.Pack()
	s.pass(response)
}

func (s *story) drop(p packet, count uint64) {
	s.drops = append(s.drops, facts.KernelDrop{Drop: kerneldrops.Drop{
		Namespace: 1, Reason: "NETFILTER_DROP", Protocol: p.protocol.Number(), TCPFlags: p.flags, Count: count, First: s.now, Last: s.now,
		Source: p.src.Addr(), SourcePort: p.src.Port(), Destination: p.dst.Addr(), Port: p.dst.Port(),
	}})
}

// describe returns a line for each pair, in a fixed order.
func describe(all []*facts.Attempts) string {
	var lines []string
	for _, a := range all {
		line := strings.Join(strings.Fields(fmt.Sprint(a.Protocol, " ", a.Server, " ", a.Name)), " ")
		for _, o := range append(facts.Misses(), facts.Answered) {
			if a.Outcomes[o] > 0 {
				line += fmt.Sprintf(" %s=%d", o, a.Outcomes[o])
			}
		}
		for i, set := range []bool{a.Inbound, a.Replaced, a.Lost} {
			if set {
				line += []string{" inbound", " replaced", " lost"}[i]
			}
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return strings.Join(lines, "; ")
}

type storyRow struct {
	name string
	tell func(*story)
	want string
}

func checkStories(t *testing.T, rows ...storyRow) {
	t.Helper()
	for _, c := range rows {
		began := time.Unix(1_800_000_000, 0)
		s := &story{ledger: newLedger(func(a netip.Addr) bool { return a.String() == web }), now: began, port: 40000}
		c.tell(s)
		s.finish(s.now.Add(patience))
		n := container(1, "web", web)
		l := newListing([]*facts.Namespace{n, container(2, "db", db)})
		l.addLedger(n, s.ledger, s.search)
		losses := &facts.Losses{Namespace: 1, Drops: s.drops, Stalls: s.stalls}
		l.addCalls(s.calls)
		l.addDrops([]*facts.Losses{losses}, began, func(uint64) bool { return false })
		l.addStalls(losses)
		if got := describe(l.finish()); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestConnections(t *testing.T) {
	const server = db + ":80"
	checkStories(t,
		storyRow{"each outcome", func(s *story) {
			s.reply(s.syn(server), header.TCPSyn)
			s.reply(s.syn(server), header.TCPRst)
			s.icmp(s.syn(server), facts.Unroutable)
			s.syn(server)
		}, "tcp 10.0.0.3:80 no_route=1 refused=1 no_answer=1 answered=1"},
		storyRow{"a repeated SYN is one attempt", func(s *story) {
			p := s.syn(server)
			s.now = s.now.Add(time.Second)
			s.pass(p)
			s.reply(p, header.TCPSyn)
		}, "tcp 10.0.0.3:80 answered=1"},
		storyRow{"the client does not get the answer", func(s *story) {
			p := s.syn(web + ":80")
			s.reply(p, header.TCPSyn)
			s.now = s.now.Add(time.Second)
			s.pass(p)
		}, "tcp 10.0.0.2:80 no_answer=1 inbound"},
		storyRow{"a server defers its accept", func(s *story) {
			p := s.syn(server)
			s.reply(p, header.TCPSyn)
			s.now = s.now.Add(time.Second)
			s.reply(p, header.TCPSyn)
		}, "tcp 10.0.0.3:80 answered=1"},
		storyRow{"another host works in the other family", func(s *story) {
			s.query(nameServer, "example.com", dns.TypeA, found)
			s.syn(outside + ":443")
			p := packet{protocol: facts.TCP, src: at(web + ":40000"), dst: at("[2001:db8::7]:443"), flags: header.TCPSyn}
			s.pass(p)
			s.reply(p, header.TCPSyn)
		}, "dns 192.0.2.53:53 example.com answered=1; tcp 203.0.113.9:443 example.com no_answer=1; tcp [2001:db8::7]:443 answered=1"},
		storyRow{"a router refuses the answer", func(s *story) {
			p := s.syn(web + ":80")
			s.reply(p, header.TCPSyn)
			s.icmp(packet{protocol: facts.TCP, src: p.dst, dst: p.src, ack: p.seq + 1}, facts.Refused)
		}, "tcp 10.0.0.2:80 refused=1 inbound"},
		storyRow{"a later reset", func(s *story) {
			p := s.syn(server)
			s.reply(p, header.TCPSyn)
			s.reply(p, header.TCPRst)
		}, "tcp 10.0.0.3:80 answered=1"},
		storyRow{"NAT in the container changes the source of the answer", func(s *story) {
			p := s.syn("127.0.0.1:15001")
			p.dst = at(server)
			s.reply(p, header.TCPSyn)
		}, "tcp 127.0.0.1:15001 answered=1"},
		storyRow{"localhost in both families", func(s *story) {
			s.reply(s.syn("[::1]:80"), header.TCPRst)
			s.reply(s.syn("127.0.0.1:80"), header.TCPSyn)
		}, "tcp 127.0.0.1:80 answered=1; tcp [::1]:80 refused=1 replaced"},
		storyRow{"a packet that it only forwards", func(s *story) {
			s.pass(packet{protocol: facts.TCP, src: at(outside + ":40000"), dst: at(server), flags: header.TCPSyn})
		}, ""},
		storyRow{"the answer may have been missed", func(s *story) { s.syn(server); s.doubt(at(server)) }, ""},
		storyRow{"too young to judge", func(s *story) {
			s.syn(server)
			s.now = s.now.Add(-patience / 2)
		}, ""},
		storyRow{"datagrams", func(s *story) {
			s.reply(s.datagram(server), 0)
			s.icmp(s.datagram(server), facts.Refused)
			s.datagram(server)
			s.datagram("224.0.0.251:5353")
			s.datagram("10.0.0.255:137")
		}, "udp 10.0.0.3:80 refused=1 no_answer=1 answered=1"},
		storyRow{"the reply to a request from before the window", func(s *story) {
			s.pass(packet{protocol: facts.UDP, src: at(web + ":123"), dst: at(outside + ":40000")})
		}, ""},
	)
}

func TestLookups(t *testing.T) {
	const none = dns.RcodeNameError
	withDomains := func(s *story, name string, codes ...int) {
		s.search = []string{"shop.svc.local", "svc.local"}
		for i, suffix := range []string{".shop.svc.local", ".svc.local", ""}[:len(codes)] {
			s.query(nameServer, name+suffix, dns.TypeA, codes[i])
		}
	}
	checkStories(t,
		storyRow{"the last search domain works", func(s *story) { withDomains(s, "example.com", none, none, found) },
			"dns 192.0.2.53:53 example.com answered=1"},
		storyRow{"the second does", func(s *story) { withDomains(s, "db.shop", none, found) }, "dns 192.0.2.53:53 db.shop answered=1"},
		storyRow{"none does", func(s *story) { withDomains(s, "dbb", none, none, none) }, "dns 192.0.2.53:53 dbb no_such_name=1"},
		storyRow{"the window ends within the search", func(s *story) {
			withDomains(s, "example.com", none, none)
			s.closing = true
			s.query(nameServer, "example.com", dns.TypeA, found)
		}, ""},
		storyRow{"records that programs only try", func(s *story) {
			s.query(nameServer, "db", dns.TypeAAAA, dns.RcodeSuccess)
			s.query(nameServer, "9.113.0.203.in-addr.arpa", dns.TypePTR, none)
		}, "dns 192.0.2.53:53 9.113.0.203.in-addr.arpa answered=1; dns 192.0.2.53:53 db answered=1"},
		storyRow{"a server fails", func(s *story) { s.query(nameServer, "db", dns.TypeA, dns.RcodeServerFailure) },
			"dns 192.0.2.53:53 db server_failure=1"},
		storyRow{"at times", func(s *story) {
			s.query(nameServer, "db", dns.TypeA, dns.RcodeServerFailure)
			s.query(nameServer, "db", dns.TypeA, found)
		}, "dns 192.0.2.53:53 db server_failure=1 answered=1"},
		storyRow{"only for IPv6", func(s *story) {
			s.query(nameServer, "db", dns.TypeAAAA, dns.RcodeServerFailure)
			s.query(nameServer, "db", dns.TypeA, found)
		}, "dns 192.0.2.53:53 db answered=1"},
		storyRow{"the next server answers", func(s *story) {
			s.query(nameServer, "db", dns.TypeA, silence)
			s.query(fallback, "db", dns.TypeA, found)
		}, "dns 192.0.2.53:53 db no_answer=1 replaced; dns 192.0.2.54:53 db answered=1"},
		storyRow{"Docker's resolver forwards to a dead server", func(s *story) {
			s.query("127.0.0.11:41234", "example.com", dns.TypeA, dns.RcodeServerFailure)
			s.query(nameServer, "example.com", dns.TypeA, silence)
		}, "dns 192.0.2.53:53 example.com no_answer=1"},
		storyRow{"an answer names a server", func(s *story) {
			s.query(nameServer, "example.com", dns.TypeA, found)
			s.syn(outside + ":443")
		}, "dns 192.0.2.53:53 example.com answered=1; tcp 203.0.113.9:443 example.com no_answer=1"},
		storyRow{"a name server in the container", func(s *story) {
			s.reply(s.datagram(web+":53"), 0)
			s.query(nameServer, "db.corp", dns.TypeA, none)
		}, "dns 192.0.2.53:53 db.corp answered=1; udp 10.0.0.2:53 answered=1 inbound"},
	)
}

func TestUnseen(t *testing.T) {
	const server = outside + ":80"
	checkStories(t,
		storyRow{"its own firewall drops the SYN", func(s *story) {
			s.drop(packet{protocol: facts.TCP, src: at(web + ":40000"), dst: at(server), flags: header.TCPSyn}, 3)
		}, "tcp 203.0.113.9:80 no_answer=3 lost"},
		storyRow{"before the window", func(s *story) {
			s.now = s.now.Add(-time.Second)
			s.drop(packet{protocol: facts.TCP, src: at(web + ":40000"), dst: at(server), flags: header.TCPSyn}, 3)
		}, ""},
		storyRow{"and the reply", func(s *story) {
			p := s.datagram(server)
			s.reply(p, 0)
			s.drop(packet{protocol: facts.UDP, src: p.dst, dst: p.src}, 1)
		}, "udp 203.0.113.9:80 no_answer=1 lost"},
		storyRow{"one reply of many", func(s *story) {
			for range 5 {
				s.reply(s.syn(server), header.TCPSyn)
			}
			s.drop(packet{protocol: facts.TCP, src: at(server), dst: at(web + ":40001"), flags: header.TCPSyn | header.TCPAck}, 1)
		}, "tcp 203.0.113.9:80 answered=5"},
		storyRow{"no route", func(s *story) {
			s.calls = []kerneldrops.FailedCall{
				{Namespace: 1, Stream: true, To: at(server), Count: 4},
				{Namespace: 1, To: at("[2001:db8::9]:80"), Count: 4}, // a resolver sorts addresses
				{Namespace: 9, Stream: true, To: at(server), Count: 4},
			}
		}, "tcp 203.0.113.9:80 no_route=4"},
		storyRow{"Go sorts the addresses of a name", func(s *story) {
			s.query(nameServer, "example.com", dns.TypeA, found)
			s.calls = []kerneldrops.FailedCall{{Namespace: 1, To: at(outside + ":53"), Count: 1}}
		}, "dns 192.0.2.53:53 example.com answered=1"},
		storyRow{"data hangs after the handshake", func(s *story) {
			s.reply(s.syn(server), header.TCPSyn)
			s.stalls = []facts.Stall{{Remote: at(server).Addr(), Ports: []uint16{80}, Stuck: 1}}
		}, "tcp 203.0.113.9:80 stalled=1"},
	)
}

func TestLedgerIsBounded(t *testing.T) {
	s := &story{ledger: newLedger(func(netip.Addr) bool { return true })}
	for port := range 4 * maxTallies {
		s.reply(s.syn(fmt.Sprint(db, ":", port+1)), header.TCPSyn)
	}
	s.finish(s.now)
	s.reply(s.syn(outside+":80"), header.TCPRst)
	s.finish(s.now)
	if len(s.tallies) != maxTallies+1 || !s.overfull {
		t.Errorf("it has %d pairs, and overfull is %v", len(s.tallies), s.overfull)
	}
}

// A container may send anything.
func FuzzPacket(f *testing.F) {
	query, _ := new(dns.Msg).SetQuestion("db.", dns.TypeA).Pack()
	udp := append([]byte{0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 2, 192, 0, 2, 53, 0x9c, 0x40, 0, 53, 0, 0, 0, 0}, query...)
	f.Add(udp, udp)
	f.Add(udp, append([]byte{0x45, 0, 0, 0, 0, 0, 0, 0, 64, 1, 0, 0, 192, 0, 2, 53, 10, 0, 0, 2, 3, 3, 0, 0, 0, 0, 0, 0}, udp...))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		l := newLedger(func(netip.Addr) bool { return true })
		for i, b := range [][]byte{first, second} {
			if p, ok := parse(b); ok {
				l.add(&p, direction(i), time.Time{})
			}
		}
		l.finish(time.Now())
		total := 0
		for _, a := range l.attempts([]string{"local"}) {
			total += a.Total()
		}
		if total > 2 {
			t.Errorf("two packets are %d attempts", total)
		}
	})
}

func TestRequestAfterItsRepliesAreMuted(t *testing.T) {
	s := &story{ledger: newLedger(func(netip.Addr) bool { return true })}
	watched := &tap{ledger: s.ledger, sides: map[side]int{}}
	for range 2 * requestsPerSide {
		watched.charge(&packet{protocol: facts.TCP, src: at(db + ":80"), dst: at(web + ":40000"), flags: header.TCPRst})
	}
	syn := s.syn(db + ":80")
	watched.charge(&syn)
	s.finish(s.now.Add(patience))
	if len(watched.muted) != 1 || len(s.tallies) > 0 {
		t.Errorf("%v is muted, and the ledger has %v", watched.muted, s.tallies)
	}
}
