//go:build e2e

package filter

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/google/gopacket/pcapgo"
)

// frames returns numbered frames of every kind that a filter can distinguish.
func frames(t testing.TB) [][]byte {
	var out [][]byte
	ip4 := []net.IP{{10, 42, 0, 1}, {10, 42, 0, 2}, {10, 43, 1, 2}}
	ip6 := []net.IP{net.ParseIP("fd42::1"), net.ParseIP("fd42::2"), net.ParseIP("fd43:0:0:1::2")}
	number := func() gopacket.Payload {
		return binary.BigEndian.AppendUint32(make([]byte, 40), uint32(len(out)))
	}
	for i, src := range ip4 {
		for j, dst := range ip4 {
			eth := func(typ layers.EthernetType) *layers.Ethernet {
				return &layers.Ethernet{SrcMAC: macs[i%2], DstMAC: macs[(i+j)%len(macs)], EthernetType: typ}
			}
			for _, ports := range [][2]uint16{{80, 50000}, {50001, 443}, {53, 53}} {
				transports := map[layers.IPProtocol]gopacket.SerializableLayer{
					layers.IPProtocolTCP:  &layers.TCP{SrcPort: layers.TCPPort(ports[0]), DstPort: layers.TCPPort(ports[1])},
					layers.IPProtocolUDP:  &layers.UDP{SrcPort: layers.UDPPort(ports[0]), DstPort: layers.UDPPort(ports[1])},
					layers.IPProtocolSCTP: &layers.SCTP{SrcPort: layers.SCTPPort(ports[0]), DstPort: layers.SCTPPort(ports[1])},
				}
				for _, p := range []layers.IPProtocol{layers.IPProtocolTCP, layers.IPProtocolUDP, layers.IPProtocolSCTP} {
					four := &layers.IPv4{Version: 4, TTL: 64, Protocol: p, SrcIP: src, DstIP: dst}
					if ports[0] == 53 {
						four.Options = []layers.IPv4Option{{OptionType: 1}, {OptionType: 1}, {OptionType: 1}, {OptionType: 0}}
					}
					out = append(out, serialize(t, eth(layers.EthernetTypeIPv4), four, transports[p], number()))
					out = append(out, serialize(t, eth(layers.EthernetTypeIPv6), &layers.IPv6{Version: 6, NextHeader: p, SrcIP: ip6[i], DstIP: ip6[j]}, transports[p], number()))
				}
			}
			out = append(out,
				serialize(t, eth(layers.EthernetTypeIPv4), &layers.IPv4{Version: 4, Protocol: layers.IPProtocolTCP, FragOffset: 185, SrcIP: src, DstIP: dst}, gopacket.Payload{0, 80, 1, 187}, number()),
				serialize(t, eth(layers.EthernetTypeIPv4), &layers.IPv4{Version: 4, Protocol: 112, SrcIP: src, DstIP: dst}, number()))
			out = append(out,
				serialize(t, eth(layers.EthernetTypeIPv4), &layers.IPv4{Version: 4, Protocol: layers.IPProtocolICMPv4, SrcIP: src, DstIP: dst}, &layers.ICMPv4{}, number()))
			out = append(out,
				serialize(t, eth(layers.EthernetTypeIPv6), &layers.IPv6{Version: 6, NextHeader: layers.IPProtocolICMPv6, SrcIP: ip6[i], DstIP: ip6[j]}, &layers.ICMPv6{}, number()))
			for _, next := range []byte{6, 58} {
				out = append(out, serialize(t, eth(layers.EthernetTypeIPv6), &layers.IPv6{Version: 6, NextHeader: layers.IPProtocolIPv6Fragment, SrcIP: ip6[i], DstIP: ip6[j]},
					gopacket.Payload{next, 0, 5, 0xa8, 0, 0, 0, 1}, number()))
			}
			out = append(out, serialize(t, eth(layers.EthernetTypeARP), &layers.ARP{
				AddrType: layers.LinkTypeEthernet, Protocol: layers.EthernetTypeIPv4, HwAddressSize: 6, ProtAddressSize: 4, Operation: 1,
				SourceHwAddress: macs[0], SourceProtAddress: src, DstHwAddress: make([]byte, 6), DstProtAddress: dst,
			}, number()))
			out = append(out, serialize(t, eth(0x88cc), number()))
		}
	}
	return out
}

// tcpdump returns which of the frames in a file pass a filter.
func tcpdump(t *testing.T, file, filter string) map[string]bool {
	t.Helper()
	var errs bytes.Buffer
	cmd := exec.Command("tcpdump", "-O", "-r", file, "-w", "-", filter)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("tcpdump %s: %v: %s", filter, err, errs.String())
	}
	r, err := pcapgo.NewReader(bytes.NewReader(out))
	if err != nil {
		t.Fatal(err)
	}
	passed := map[string]bool{}
	for {
		frame, _, err := r.ReadPacketData()
		if err != nil {
			return passed
		}
		passed[string(frame)] = true
	}
}

// random makes up a filter.
func random(r *rand.Rand, depth int) string {
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	if depth > 0 {
		a, b := random(r, depth-1), random(r, depth-1)
		switch r.IntN(5) {
		case 0:
			return a + " and " + b
		case 1:
			return a + " or " + b
		case 2:
			return "not " + a
		case 3:
			return "(" + a + ") and not (" + b + ")"
		}
	}
	way := pick("", "", "src ", "dst ", "src or dst ", "src and dst ")
	switch r.IntN(7) {
	case 0:
		return pick("", "tcp ", "udp ") + way + "port " + pick("80", "443", "53", "50000", "9")
	case 1:
		return pick("", "ip ", "arp ") + way + "host " + pick("10.42.0.1", "10.43.1.2", "192.0.2.1")
	case 2:
		return way + "host " + pick("fd42::1", "fd43:0:0:1::2", "2001:db8::1")
	case 3:
		return way + "net " + pick("10.42.0.0/16", "10.0.0.0/8", "10.42.0.2/31", "fd42::/16", "fd43:0:0:1::/64", "0.0.0.0/1")
	case 4:
		return pick("", "tcp ", "sctp ") + way + "portrange " + pick("1-100", "400-50000")
	case 5:
		return pick("", "ip ", "ip6 ") + "proto " + pick("6", "112", "58")
	}
	return pick("ip", "ip6", "arp", "tcp", "udp", "sctp", "icmp", "icmp6", "broadcast", "multicast", "ether host 02:42:0a:2a:00:02", "ether src 02:42:0a:2a:00:01")
}

// TestLikeTcpdump compares what passes with what tcpdump lets through.
func TestLikeTcpdump(t *testing.T) {
	if _, err := exec.LookPath("tcpdump"); err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip("needs tcpdump")
	}
	all := frames(t)
	file := filepath.Join(t.TempDir(), "frames.pcap")
	var buf bytes.Buffer
	w := pcapgo.NewWriter(&buf)
	err := w.WriteFileHeader(1<<16, layers.LinkTypeEthernet)
	for _, f := range all {
		err = errors.Join(err, w.WritePacket(gopacket.CaptureInfo{CaptureLength: len(f), Length: len(f)}, f))
	}
	if err = errors.Join(err, os.WriteFile(file, buf.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	filters := []string{
		"", "port 80 or 443", "not host 10.42.0.1 and 10.42.0.2", "tcp port 80 or udp port 53 and host 10.42.0.1", "tcp port http || ! arp && icmp",
		"src 10.42.0.1", "dst fd42::2 and tcp", "not (tcp or udp)", "src port 80 or 53", "ether broadcast or ether multicast",
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		filters = append(filters, random(r, r.IntN(4)))
	}
	some := 0
	for _, text := range filters {
		f, err := Parse(text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		passed := tcpdump(t, file, text)
		if len(passed) > 0 && len(passed) < len(all) {
			some++
		}
		for i, frame := range all {
			if f.Match(frame) != passed[string(frame)] {
				t.Errorf("%s: frame %d: %v, and tcpdump says otherwise:\n%v", text, i, f.Match(frame), gopacket.NewPacket(frame, layers.LayerTypeEthernet, gopacket.Default))
				break
			}
		}
	}
	if some < len(filters)/2 {
		t.Errorf("only %d of %d filters let a part through", some, len(filters))
	}
}
