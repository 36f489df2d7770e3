package wire

import (
	"bytes"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
)

// serialize builds bytes with gopacket, which is independent of the dissector.
func serialize(t testing.TB, all ...gopacket.SerializableLayer) []byte {
	t.Helper()
	buffer := gopacket.NewSerializeBuffer()
	if err := gopacket.SerializeLayers(buffer, gopacket.SerializeOptions{FixLengths: true}, all...); err != nil {
		t.Fatal(err)
	}
	return buffer.Bytes()
}

func ether(from, to byte, carries layers.EthernetType) *layers.Ethernet {
	return &layers.Ethernet{SrcMAC: net.HardwareAddr{2, 0, 0, 0, 0, from}, DstMAC: net.HardwareAddr{2, 0, 0, 0, 0, to}, EthernetType: carries}
}

func ip4(from, to string, carries layers.IPProtocol) *layers.IPv4 {
	return &layers.IPv4{Version: 4, TTL: 64, Id: 7, Protocol: carries, SrcIP: net.ParseIP(from), DstIP: net.ParseIP(to)}
}

// echo returns the VXLAN payload of an ICMP echo of that type, with size bytes of data.
func echo(t testing.TB, icmpType uint8, sequence uint16, size int) []byte {
	return serialize(t, &layers.VXLAN{ValidIDFlag: true, VNI: 70000}, ether(1, 2, layers.EthernetTypeIPv4), ip4("10.0.0.1", "10.0.0.2", layers.IPProtocolICMPv4),
		&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(icmpType, 0), Id: 9, Seq: sequence}, gopacket.Payload(bytes.Repeat([]byte{0x1b}, size)))
}

// over4 wraps a VXLAN payload for an IPv4 underlay.
func over4(t testing.TB, payload []byte) []byte {
	return serialize(t, ether(0xa, 0xb, layers.EthernetTypeIPv4), ip4("192.0.2.1", "198.51.100.1", layers.IPProtocolUDP),
		&layers.UDP{SrcPort: 50000, DstPort: ianaPort}, gopacket.Payload(payload))
}

func over6(t testing.TB, payload []byte) []byte {
	return serialize(t, ether(0xa, 0xb, layers.EthernetTypeIPv6),
		&layers.IPv6{Version: 6, HopLimit: 64, NextHeader: layers.IPProtocolUDP, SrcIP: net.ParseIP("2001:db8::1"), DstIP: net.ParseIP("2001:db8:1111:2222:3333:4444:5555:6666")},
		&layers.UDP{SrcPort: 50000, DstPort: linuxPort}, gopacket.Payload(payload))
}

func encrypted() []byte {
	return append([]byte("\x00ovs\x00\x00\x00\x05\x01"), make([]byte, 7+106+16)...)
}
func pathProbe() []byte { return append([]byte("\x00ovlprb1\x01"), make([]byte, 63)...) }

func segment(t testing.TB, sequence uint32, size int) []byte {
	return serialize(t, &layers.VXLAN{ValidIDFlag: true, VNI: 70000}, ether(1, 2, layers.EthernetTypeIPv4), ip4("10.0.0.1", "10.0.0.2", layers.IPProtocolTCP),
		&layers.TCP{SrcPort: 40000, DstPort: 80, Seq: sequence, ACK: true, PSH: true}, gopacket.Payload(make([]byte, size)))
}

func TestDissect(t *testing.T) {
	ping := over4(t, echo(t, 8, 3, 56))
	for _, c := range []struct {
		data                 []byte
		offset               int
		header, field, value string
	}{
		{ping, 6, "outer Ethernet", "source MAC", "02:00:00:00:00:0a"},
		{ping, 22, "outer IPv4", "TTL", "64"},
		{ping, 36, "outer UDP", "destination port", "4789 (VXLAN)"},
		{ping, 46, "VXLAN", "VNI", "70000"},
		{ping, 50, "inner Ethernet", "destination MAC", "02:00:00:00:00:02"},
		{ping, 80, "inner IPv4", "destination IP", "10.0.0.2"},
		{ping, 90, "ICMP", "sequence number", "3"},
		{ping, 92, "data", "data", ""},
		{ping[:48], 46, "VXLAN", "VNI", "cut short"},
		{append(slices.Clone(ping), 0, 0), 148, "padding", "padding", ""},
		{over6(t, echo(t, 8, 3, 56)), 66, "VXLAN", "VNI", "70000"},
		{over4(t, segment(t, 1, 10)), 96, "TCP", "length, flags", "PSH ACK"},
		{over4(t, encrypted()), 46, "encrypted VXLAN", "key index", "5"},
		{over4(t, encrypted()), 164, "encrypted VXLAN", "tag", "proves the sender"},
		{over4(t, pathProbe()), 50, "path probe", "type", "probe"},
	} {
		h, f, _ := Dissect(c.data).At(c.offset)
		if h.Name != c.header || f.Name != c.field || f.Value != c.value || f.Offset != c.offset {
			t.Errorf("at %d: got %s, %+v; want %s, %s, %q", c.offset, h.Name, f, c.header, c.field, c.value)
		}
	}
}

func TestCompare(t *testing.T) {
	want := echo(t, 8, 1, 1000)
	change := func(offset int) []byte {
		got := slices.Clone(want)
		got[offset] = 0xee
		return got
	}
	for _, c := range []struct {
		got          []byte
		marked, says string
	}{
		{change(0), "ee", `offset 0, in the field "flags" of the VXLAN header`},
		{change(5), "ee", `Your field reads "126576", the kernel's "70000".`},
		{change(19), "ee", `"source MAC" of the inner Ethernet header`},
		{change(703), "ee", "offset 703, in the data"},
		{want[:6], "--", `too short: it ends before offset 6, in the field "VNI"`},
		{nil, "--", "too short"},
		{append(slices.Clone(want), 0xee), "ee", "1 byte too long"},
	} {
		text := Compare(c.got, want)
		lines := strings.Split(text, "\n")
		mark := slices.IndexFunc(lines, func(l string) bool { return strings.Contains(l, "^^") })
		if mark < 1 || !strings.HasPrefix(lines[mark-1][strings.Index(lines[mark], "^^"):], c.marked) ||
			!strings.Contains(strings.ReplaceAll(text, "\n", " "), c.says) || len(lines) > 32 {
			t.Errorf("want a mark under %s and the words %q, on one screen:\n%s", c.marked, c.says, text)
		}
	}
	if text := Compare(want, want); strings.Contains(text, "^^") {
		t.Errorf("equal payloads have a mark:\n%s", text)
	}
}

// fitsTerminal fails if text is too wide or has control characters.
func fitsTerminal(t *testing.T, text string) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		if len([]rune(line)) > columns || strings.ContainsFunc(line, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			t.Fatalf("this line does not suit a terminal: %q", line)
		}
	}
}

func FuzzDissect(f *testing.F) {
	for _, payload := range [][]byte{nil, echo(f, 8, 1, 56), segment(f, 1, 10), encrypted(), pathProbe()} {
		f.Add(payload, echo(f, 8, 1, 56))
		f.Add(over4(f, payload), payload)
		f.Add(over6(f, payload), payload)
	}
	f.Fuzz(func(t *testing.T, a, b []byte) {
		for _, p := range []Packet{Dissect(a), DissectVXLAN(a)} {
			at := 0
			for _, h := range p.Headers {
				start := at
				for _, field := range h.Fields {
					if field.Offset != at || field.Len <= 0 {
						t.Fatalf("%s: %+v does not continue at %d", h.Name, field, at)
					}
					at += field.Len
				}
				if h.Offset != start || h.Len != at-start || h.Len == 0 {
					t.Fatalf("%+v does not span its fields", h)
				}
			}
			if at != len(a) {
				t.Fatalf("the fields cover %d of %d bytes", at, len(a))
			}
		}
		text := Compare(a, b)
		fitsTerminal(t, text)
		if marks := strings.Count(text, "^^"); (marks == 1) == bytes.Equal(a, b) || marks > 1 {
			t.Fatalf("%d marks:\n%s", marks, text)
		}
	})
}
