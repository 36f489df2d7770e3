//go:build e2e

package edge

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	gateway6 = "2001:db8::fe" // the counterpart of rig.Gateway
	sinkPort = "5201"         // on the gateway; it discards uploads
)

// internet joins the routers of all sites. It has no way out.
type internet struct {
	*rig.Host
	t     *testing.T
	names sync.Map // the public addresses of each site, by its name in DNS
}

func newInternet(t *testing.T) *internet {
	w := &internet{Host: rig.Boot(t, rig.Spec{Name: "internet", Dir: rig.MemoryDir(t)}), t: t}
	w.Sh("sysctl -qw net.ipv6.conf.{all.forwarding=1,default.accept_dad=0} net.ipv4.{ip_forward=1,conf.{all,default}.send_redirects=0}")
	w.AddSwitch()
	// Without nodad, the address is tentative until a kernel worker has run, also with accept_dad=0. A bind fails meanwhile.
	w.Sh("ip address add %s/64 dev switch nodad; ip route add blackhole default; ip -6 route add blackhole default", gateway6)
	for _, address := range []string{rig.Gateway, gateway6} {
		linktest.Must(t, rig.InNetns(w.Netns(), func() error { return errors.Join(w.serveDNS(address), w.serveSink(address)) }))
	}
	return w
}

func (w *internet) serveDNS(address string) error {
	socket, err := net.ListenPacket("udp", net.JoinHostPort(address, "53"))
	if err != nil {
		return err
	}
	w.t.Cleanup(func() { socket.Close() })
	go dns.ActivateAndServe(nil, socket, w)
	return nil
}

func (w *internet) ServeDNS(to dns.ResponseWriter, query *dns.Msg) {
	answer, q := new(dns.Msg).SetReply(query), query.Question[0]
	answer.Authoritative, answer.RecursionAvailable = true, true
	found, known := w.names.Load(strings.TrimSuffix(q.Name, "."))
	if !known {
		answer.Rcode = dns.RcodeNameError
	}
	addresses, _ := found.([]netip.Addr)
	header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET, Ttl: 1}
	for _, a := range addresses {
		if q.Qtype == dns.TypeA && a.Is4() {
			answer.Answer = append(answer.Answer, &dns.A{Hdr: header, A: a.AsSlice()})
		}
		if q.Qtype == dns.TypeAAAA && a.Is6() {
			answer.Answer = append(answer.Answer, &dns.AAAA{Hdr: header, AAAA: a.AsSlice()})
		}
	}
	_ = to.WriteMsg(answer) // the client asks again
}

func (w *internet) serveSink(address string) error {
	listener, err := net.Listen("tcp", net.JoinHostPort(address, sinkPort))
	if err != nil {
		return err
	}
	w.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			w.t.Cleanup(func() { conn.Close() })
			go io.Copy(io.Discard, conn)
		}
	}()
	return nil
}

// site is a host behind its router. The router has the devices wan and lan.
type site struct {
	sitePlan
	*rig.Host
	gateway *rig.Host
	world   *internet
	number  int // all its public addresses follow from it
	daemon  *rig.Daemon
}

func (w *internet) addSite(index int, p sitePlan) *site {
	boot := func(name string) *rig.Host {
		h := rig.Boot(w.t, rig.Spec{Name: name, Dir: w.Dir})
		h.Sh("sysctl -qw net.ipv6.conf.default.accept_dad=0")
		return h
	}
	name := hostName(index)
	s := &site{sitePlan: p, Host: boot(name), gateway: boot(name + "-router"), world: w, number: index + 1}
	wan := s.gateway.Uplink(w.Host, s.number)
	wan.Device = "wan"
	linktest.Must(w.t, s.gateway.Plug(wan), s.Plug(rig.Cable{Device: "eth0", To: s.gateway, Port: "lan"}))
	s.gateway.Sh("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1; nft -f - <<'END'\n%s\nEND", s.rules())
	s.Sh("echo nameserver %s >/etc/resolv.conf", s.provider())
	if p.hasPrivateAddress() {
		s.gateway.Sh("ip address add 192.168.1.254/24 dev lan")
		s.Sh("ip address add %s/24 dev eth0; ip route add default via 192.168.1.254", s.private())
	}
	s.setAddresses("add")
	return s
}

func (s *site) dnsName() string { return s.Name + ".example.com" }
func (s *site) private() string { return fmt.Sprint("192.168.1.", s.lastByte) }

// provider returns an address of the internet's gateway that the site reaches.
func (s *site) provider() string {
	if s.families.ipv4() {
		return rig.Gateway
	}
	return gateway6
}

// rules returns the router's nftables.
func (s *site) rules() string {
	var in, through, out []string
	if s.udpBlocked {
		through = append(through, "iifname lan udp dport != 53 drop", "iifname wan udp sport != 53 drop")
	}
	if s.router == forwarding {
		for _, ports := range []string{"tcp dport { 7789, 7790 }", "udp dport { 4789, 7790 }"} {
			in = append(in, fmt.Sprintf("iifname wan meta nfproto ipv4 %s dnat ip to %s", ports, s.private()))
			through = append(through, ports+" accept")
		}
	}
	if s.router != open {
		through = append(through, "ct state invalid drop", "iifname wan ct state new drop")
	}
	switch {
	case s.router == randomPorts:
		out = append(out, "oifname wan meta nfproto ipv4 masquerade fully-random")
	case s.router.translates():
		out = append(out, "oifname wan meta nfproto ipv4 masquerade")
	}
	chain := func(name, hook string, rules ...string) string {
		return fmt.Sprintf("chain %s { type %s;\n%s\n}\n", name, hook, strings.Join(rules, "\n"))
	}
	return "table inet site {\n" +
		chain("in", "nat hook prerouting priority dstnat", in...) +
		chain("own", "filter hook input priority filter", "iifname wan meta l4proto { tcp, udp } drop") +
		chain("through", "filter hook forward priority filter", through...) +
		chain("out", "nat hook postrouting priority srcnat", out...) + "}"
}

// setAddresses adds or deletes all that follows from the site's number, as its provider would by DHCP and router advertisements.
func (s *site) setAddresses(verb string) {
	var world, router, host []string
	var public []netip.Addr
	// link gives a device an address, and perhaps a default route.
	link := func(script *[]string, device, prefix, via string) {
		if via != "" && verb == "del" {
			*script = append(*script, "ip route del default via "+via)
		}
		*script = append(*script, fmt.Sprintf("ip address %s %s dev %s", verb, prefix, device))
		if via != "" && verb == "add" {
			*script = append(*script, "ip route add default via "+via)
		}
	}
	// routed gives the LAN a public subnet.
	routed := func(subnet netip.Prefix, outside string) {
		inside := subnet.Addr().Next()
		world = append(world, fmt.Sprintf("ip route %s %v via %s", verb, subnet, outside))
		link(&router, "lan", netip.PrefixFrom(inside, subnet.Bits()).String(), "")
		link(&host, "eth0", netip.PrefixFrom(inside.Next(), subnet.Bits()).String(), inside.String())
		public = append(public, inside.Next())
	}
	if s.families.ipv4() {
		outside := fmt.Sprint("192.0.2.", s.number)
		link(&router, "wan", outside+"/24", rig.Gateway)
		if s.router.translates() {
			public = append(public, netip.MustParseAddr(outside))
		} else {
			routed(netip.MustParsePrefix(fmt.Sprintf("203.0.113.%d/29", 8*s.number)), outside)
		}
	}
	if s.families.ipv6() {
		outside := fmt.Sprint("2001:db8::", s.number)
		link(&router, "wan", outside+"/64", gateway6)
		routed(netip.MustParsePrefix(fmt.Sprintf("2001:db8:%d::/64", s.number)), outside)
	}
	s.world.Sh("%s", strings.Join(world, "\n"))
	s.gateway.Sh("%s", strings.Join(router, "\n"))
	s.Sh("%s", strings.Join(host, "\n"))
	s.world.names.Store(s.dnsName(), public)
}

// renumber replaces all public addresses of the site, and its name follows.
func (s *site) renumber() {
	s.setAddresses("del")
	s.number += maxSites
	s.setAddresses("add")
	s.forgetMappings()
}

func (s *site) forgetMappings() {
	linktest.Must(s.world.t, rig.InNetns(s.gateway.Netns(), func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
}

// cut interrupts the line beyond the router, so the host sees no change of its link.
func (s *site) cut() (repair func()) {
	s.world.Sh("ip link set %s nomaster", s.gateway.Name)
	return func() {
		s.forgetMappings() // as if their timers had run out
		s.world.Sh("ip link set %s master switch", s.gateway.Name)
	}
}

// slowDown gives the uplink its rate and its queue. On a real line, ARP and neighbor discovery do not wait in that queue. Here they would
// time out, so both ends keep their neighbors.
func (s *site) slowDown() {
	const keepNeighbors = "sysctl -qw net.ipv{4,6}.neigh.%s.{base_reachable_time_ms=3600000,retrans_time_ms=5000}"
	s.gateway.Sh(keepNeighbors, "wan")
	s.world.Sh(keepNeighbors, "switch")
	s.gateway.Sh("tc qdisc add dev wan root tbf rate %dkbit burst 3000 limit %d", s.kbits, s.queueBytes())
}

func (s *site) queueBytes() int { return int(float64(s.kbits) * 1000 / 8 * s.queue.Seconds()) }
