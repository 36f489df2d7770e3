//go:build e2e

package sandbox

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/gopacket/layers"
	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The stations of a wire. The database has a port of its own, and the others share the second one.
const db, api, web = 1, 2, 3

const syn, ack, rst = header.TCPSyn, header.TCPAck, header.TCPRst

// wire is a bridge with the rules of a policy for the database.
type wire struct {
	t       *testing.T
	six     bool
	table   *nft.Table
	bridge  enforce.Bridge
	sockets map[bool]int // by whether the database is there
}

func newWire(t *testing.T, six bool) *wire {
	linktest.Enter(t)
	var cpus, one unix.CPUSet // the frames of one CPU stay in order
	linktest.Must(t, unix.SchedGetaffinity(0, &cpus))
	for i := 0; one.Count() == 0; i++ {
		if cpus.IsSet(i) {
			one.Set(i)
		}
	}
	linktest.Must(t, unix.SchedSetaffinity(0, &one))
	t.Cleanup(func() { linktest.Must(t, unix.SchedSetaffinity(0, &cpus)) })
	w := &wire{t: t, six: six, sockets: map[bool]int{}, bridge: enforce.Bridge{
		Port: func(id string) string { return "v" + id }, MACs: [][6]byte{frametest.MAC(db)}, Conntrack: true,
		Subnets: []netip.Prefix{netip.PrefixFrom(frametest.IP4(0), 24), netip.PrefixFrom(frametest.IP6(0), 64)},
	}}
	br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}
	linktest.Must(t, netlink.LinkAdd(br), netlink.LinkSetUp(br))
	for isDB, name := range map[bool]string{true: "db", false: "rest"} {
		port := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "v" + name, MasterIndex: br.Index}, PeerName: name}
		linktest.Must(t, netlink.LinkAdd(port), netlink.LinkSetUp(port), netlink.LinkSetUp(linktest.Device(t, name)))
		linktest.Carrier(t, name, port.Name)
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		linktest.Must(t, err)
		t.Cleanup(func() { unix.Close(fd) })
		linktest.Must(t, unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: linktest.Device(t, name).Attrs().Index, Protocol: binary.NativeEndian.Uint16(nft.U16(unix.ETH_P_ALL))}))
		w.sockets[isDB] = fd
	}
	var err error
	w.table, err = nft.Open(nftables.TableFamilyBridge, enforce.BridgeTable)
	linktest.Must(t, err)
	t.Cleanup(func() { w.table.Close() })
	if w.allow() != nil {
		w.bridge.Conntrack = false
		_, err = nft.With(nftables.TableFamilyINet, enforce.BridgeTable, func(t *nft.Table) (nft.Change, error) { return t.Apply(enforce.Tracking()) })
		linktest.Must(t, err)
		linktest.Setting(t, "net/bridge/bridge-nf-call-iptables", "1")
		linktest.Setting(t, "net/bridge/bridge-nf-call-ip6tables", "1")
	}
	linktest.Await(t, "the bridge to forward", func() bool { w.write(api, probe); return w.read(db)[string(probe)] })
	return w
}

// allow opens the database's port 80 to these clients, and closes its egress.
func (w *wire) allow(clients ...netip.Addr) error {
	p := policy.Policy{Name: "db", Selector: policy.Selector{Name: "db"}, Isolates: [2]bool{true, true}}
	for _, a := range clients {
		p.Rules[policy.Ingress] = append(p.Rules[policy.Ingress], policy.Rule{
			Peers: []policy.Peer{{Block: netip.PrefixFrom(a, a.BitLen())}}, Ports: []policy.Port{{Protocol: policy.TCP, First: 80, Last: 80}},
		})
	}
	subject := policy.Subject{ID: "db", Names: []string{"db"}, Addresses: []netip.Addr{frametest.IP4(db), frametest.IP6(db)}, Local: true}
	_, err := w.table.Apply(enforce.Bridged(policy.Compile(&policy.World{Subjects: []policy.Subject{subject}, Policies: []policy.Policy{p}}), w.bridge))
	return err
}

var probe = frametest.ARPRequest(frametest.MAC(9), frametest.IP4(9), frametest.IP4(10)).Bytes()

func (w *wire) write(from uint16, frame []byte) {
	_, err := unix.Write(w.sockets[from == db], frame)
	linktest.Must(w.t, err)
}

func (w *wire) read(at uint16) map[string]bool {
	got, b := map[string]bool{}, make([]byte, 2048)
	for n, err := unix.Read(w.sockets[at == db], b); err == nil; n, err = unix.Read(w.sockets[at == db], b) {
		got[string(b[:n])] = true
	}
	return got
}

// expect sends frames from one station, and checks whether a frame with the end of the last one comes out.
func (w *wire) expect(what string, passes bool, frames ...[]byte) {
	w.t.Helper()
	last := frames[len(frames)-1]
	from, to := uint16(api), uint16(db)
	if addr.MAC(last[6:]) == frametest.MAC(db) {
		from, to = to, from
	}
	w.read(to)
	for _, f := range append(frames, probe) {
		w.write(from, f)
	}
	arrived := false
	linktest.Await(w.t, "the frame that follows "+what, func() bool {
		got := w.read(to)
		for f := range got {
			arrived = arrived || f[:12] == string(last[:12]) && bytes.HasSuffix([]byte(f), last[len(last)-8:])
		}
		return got[string(probe)]
	})
	if arrived != passes {
		w.t.Errorf("%s passes: %v", what, arrived)
	}
}

func (w *wire) address(station uint16) netip.Addr {
	if w.six {
		return frametest.IP6(station)
	}
	return frametest.IP4(station)
}

func (w *wire) ip(from, to uint16) *frametest.Builder {
	b := frametest.Ethernet(frametest.MAC(to), frametest.MAC(from))
	if w.six {
		return b.IPv6(w.address(from), w.address(to))
	}
	return b.IPv4(w.address(from), w.address(to))
}

func (w *wire) tcp(from, source, to, destination uint16, flags uint8) []byte {
	return w.ip(from, to).TCP(source, destination, frametest.TCPFlags(flags), func(l *layers.TCP) {
		if l.Seq, l.Ack, l.Window = 101, 101, 1000; l.SYN {
			l.Seq = 100
		}
	}).Bytes()
}

func (w *wire) tooBig(from, to uint16, quoted []byte) []byte {
	if w.six {
		return w.ip(from, to).ICMPv6(header.ICMPv6PacketTooBig, 0).Data(slices.Concat([]byte{0, 0, 5, 0}, quoted[header.EthernetLen:])).Bytes()
	}
	return w.ip(from, to).ICMP(header.ICMPUnreachable, 4, 0, 1280).Data(quoted[header.EthernetLen:]).Bytes()
}

// fragments returns a segment for api in two fragments.
func (w *wire) fragments(source uint16) (out [][]byte) {
	const size = 1280 // nf_conntrack_bridge discards smaller fragments of IPv6
	whole := w.ip(db, api).TCP(source, 2002, frametest.TCPFlags(ack)).Payload(2*size - header.TCPMinLen).Bytes()
	for i, piece := range slices.Collect(slices.Chunk(whole[len(whole)-2*size:], size)) {
		b := frametest.Ethernet(frametest.MAC(api), frametest.MAC(db))
		if w.six {
			b.IPv6(w.address(db), w.address(api), func(l *layers.IPv6) { l.NextHeader = layers.IPProtocolIPv6Fragment })
			piece = slices.Concat([]byte{header.ProtoTCP, 0}, nft.U16(uint16(size*i+1-i)), []byte{0, 0, 0, byte(source)}, piece)
		} else {
			b.IPv4(w.address(db), w.address(api), func(l *layers.IPv4) {
				l.Protocol, l.Id, l.FragOffset, l.Flags = layers.IPProtocolTCP, source, uint16(size/8*i), layers.IPv4Flag(1-i)
			})
		}
		out = append(out, b.Data(piece).Bytes())
	}
	return out
}

// tinyFragments returns an IPv4 SYN whose first fragment ends before the flags. Ethernet padding has zeros in their place.
func (w *wire) tinyFragments(from, source, to, destination uint16) (out [][]byte) {
	segment := w.ip(from, to).TCP(source, destination, frametest.TCPFlags(syn)).Payload(40).Bytes()[header.EthernetLen+header.IPv4MinLen:]
	for i, piece := range [][]byte{segment[:8], segment[8:]} {
		frame := frametest.Ethernet(frametest.MAC(to), frametest.MAC(from)).IPv4(w.address(from), w.address(to), func(l *layers.IPv4) {
			l.Protocol, l.Id, l.FragOffset, l.Flags = layers.IPProtocolTCP, source+destination, uint16(i), layers.IPv4Flag(1-i)
		}).Data(piece).Bytes()
		out = append(out, append(frame, make([]byte, 20*(1-i))...))
	}
	return out
}

func (w *wire) count() (pairs, tracked int) {
	for _, set := range []string{"policy_pairs_4", "policy_pairs_6"} {
		all, err := w.table.ElementCounters(set)
		linktest.Must(w.t, err)
		pairs += len(all)
	}
	flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, map[bool]netlink.InetFamily{false: unix.AF_INET, true: unix.AF_INET6}[w.six])
	linktest.Must(w.t, err)
	return pairs, len(slices.DeleteFunc(flows, func(f *netlink.ConntrackFlow) bool { return f.Forward.Protocol != unix.IPPROTO_TCP }))
}

//test:stock
func TestPairs(t *testing.T) {
	for name, six := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(name, func(t *testing.T) {
			w := newWire(t, six)
			linktest.Must(t, w.allow(w.address(api)))
			w.expect("a segment without a connection", false, w.tcp(db, 80, api, 2000, ack))
			w.expect("a denied SYN", false, w.tcp(web, 2000, db, 80, syn))
			w.expect("its answer", false, w.tcp(db, 80, web, 2000, syn|ack))
			w.expect("an allowed SYN", true, w.tcp(api, 1999, db, 80, syn))
			w.expect("its refusal", true, w.tcp(db, 80, api, 1999, rst|ack))
			w.expect("a segment after the refusal", false, w.tcp(db, 80, api, 2000, ack))
			w.expect("another SYN", true, w.tcp(api, 2000, db, 80, syn))
			w.expect("its answer", true, w.tcp(db, 80, api, 2000, syn|ack))

			w.expect("the pair's next SYN", true, w.tcp(api, 2001, db, 80, syn))
			w.expect("a segment whose handshake the bridge has missed", true, w.tcp(db, 80, api, 2002, ack))
			w.expect("its acknowledgement", true, w.tcp(api, 2002, db, 80, ack))
			if pairs, tracked := w.count(); pairs != 1 || tracked != 1 {
				t.Errorf("there are %d pairs, and conntrack has %d connections", pairs, tracked)
			}
			w.expect("a segment from another port", false, w.tcp(db, 81, api, 2002, ack))
			w.expect("a segment with the roles swapped", false, w.tcp(db, 2002, api, 80, ack))
			w.expect("a segment for another container", false, w.tcp(db, 80, web, 2002, ack))
			w.expect("a SYN of the server", false, w.tcp(db, 80, api, 2003, syn))
			w.expect("a datagram", false, w.ip(db, api).UDP(80, 2002).Payload(20).Bytes())

			w.expect("an error for the server", true, w.tooBig(web, db, w.tcp(db, 80, api, 2002, ack)))
			w.expect("an error for the client", true, w.tooBig(db, api, w.tcp(api, 2002, db, 80, ack)))
			w.expect("an error for another port", false, w.tooBig(web, db, w.tcp(db, 81, api, 2002, ack)))
			w.expect("an error for a datagram", false, w.tooBig(web, db, w.ip(db, api).UDP(80, 2002).Payload(20).Bytes()))
			w.expect("an error for another container", false, w.tooBig(db, web, w.tcp(api, 2002, db, 80, ack)))
			w.expect("a fragmented segment", true, w.fragments(80)...)
			w.expect("fragments from another port", false, w.fragments(81)...)

			linktest.Must(t, w.allow())
			w.expect("a SYN without the right", false, w.tcp(api, 2004, db, 80, syn))
			w.expect("a SYN from the port of a connection", false, w.tcp(api, 2000, db, 80, syn))
			if !six {
				w.expect("a SYN in tiny fragments", false, w.tinyFragments(api, 2006, db, 80)...)
				w.expect("the server's SYN in tiny fragments", false, w.tinyFragments(db, 80, api, 22)...)
			}
			w.expect("an open connection", true, w.tcp(api, 2005, db, 80, ack))
			linktest.Must(t, enforce.ForgetPairs(w.table, map[netip.Addr]bool{w.address(web): true}))
			w.expect("a segment after another address was released", true, w.tcp(api, 2005, db, 80, ack))
			linktest.Must(t, enforce.ForgetPairs(w.table, map[netip.Addr]bool{w.address(api): true}))
			w.expect("a segment of the address's next owner", false, w.tcp(api, 2005, db, 80, ack))

			// Clients from outside are too many for the set.
			w.bridge.Subnets = []netip.Prefix{netip.PrefixFrom(w.address(db), w.address(db).BitLen())}
			linktest.Must(t, w.allow(w.address(web)))
			w.expect("a SYN from outside", true, w.tcp(web, 2000, db, 80, syn))
			w.expect("its answer", true, w.tcp(db, 80, web, 2000, syn|ack))
			w.expect("a segment for another port outside", false, w.tcp(db, 80, web, 2001, ack))
		})
	}
}

// With a full set, conntrack tracks each connection. A released address makes room again.
func TestTooManyPairs(t *testing.T) {
	w := newWire(t, false)
	linktest.Must(t, w.allow(w.address(api)))
	elements := make([]string, 65536)
	for port := range elements {
		elements[port] = fmt.Sprintf("%v . %v . %d", w.address(web), w.address(db), port)
	}
	linktest.NFT(t, fmt.Sprintf("add element bridge %s policy_pairs_4 { %s }", enforce.BridgeTable, strings.Join(elements, ",")))
	w.expect("a SYN", true, w.tcp(api, 2000, db, 80, syn))
	w.expect("its answer", true, w.tcp(db, 80, api, 2000, syn|ack))
	w.expect("the end of the handshake", true, w.tcp(api, 2000, db, 80, ack))
	w.expect("the server's data", true, w.tcp(db, 80, api, 2000, ack))
	w.expect("a segment without a connection", false, w.tcp(db, 80, api, 2001, ack))
	linktest.Must(t, enforce.ForgetPairs(w.table, map[netip.Addr]bool{w.address(web): true}))
	if pairs, _ := w.count(); pairs != 0 {
		t.Errorf("%d pairs remain", pairs)
	}
}
