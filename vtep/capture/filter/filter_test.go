//test:norace

package filter

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
)

var macs = []net.HardwareAddr{{2, 0x42, 10, 42, 0, 1}, {2, 0x42, 10, 42, 0, 2}, {0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, {0x33, 0x33, 0, 0, 0, 1}}

func serialize(t testing.TB, parts ...gopacket.SerializableLayer) []byte {
	t.Helper()
	buf := gopacket.NewSerializeBuffer()
	if err := gopacket.SerializeLayers(buf, gopacket.SerializeOptions{FixLengths: true}, parts...); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func TestErrors(t *testing.T) {
	for text, want := range map[string]string{
		"blue":                              `"blue": use host, net`,
		"host":                              "a value is missing after host",
		"host web":                          `"web": not an IP address: names are not looked up`,
		"80":                                "write port 80",
		"port 70000":                        `"70000": not a port`,
		"portrange 9-1":                     `"9-1": not a port range`,
		"portrange 9-":                      "not a port range",
		"net 10.42.0.1/24":                  "write 10.42.0.0/24",
		"net 10.42.0.0/33":                  "not a network",
		"tcp host 10.42.0.1":                "write tcp and host 10.42.0.1",
		"ip6 host 10.42.0.1":                "write ip6 and host 10.42.0.1",
		"arp port 80":                       "arp has no ports",
		"tcp and":                           "the end of the filter: use",
		"tcp udp":                           `"udp": put and, or or not before it`,
		"(tcp":                              "the end of the filter: a closing parenthesis is missing",
		"tcp)":                              `")": put and`,
		"()":                                `")": use`,
		"host \x1b[31m":                     `"\x1b[31m": not an IP address`,
		"proto tcp":                         "not a protocol number",
		"ether host 10.42.0.1":              "not a MAC address",
		strings.Repeat("(", 99) + "tcp":     "simplify",
		strings.Repeat("tcp or ", 99):       "more than 64 terms",
		strings.Repeat("a", 5000):           "5000 bytes",
		"host fe80::1%eth0":                 "not an IP address",
		"host " + strings.Repeat("a", 1000): strings.Repeat("a", 40) + `..."`,
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%.60q: %v; want %q", text, err, want)
		}
	}
}

// TestLongest has a filter whose jumps are longer than a conditional one reaches.
func TestLongest(t *testing.T) {
	var terms []string
	for i := range maxTerms {
		terms = append(terms, fmt.Sprintf("portrange %d-%d", i*100, i*100+50))
	}
	for _, text := range []string{strings.Join(terms, " or "), "not (" + strings.Join(terms, " or ") + ")"} {
		f, err := Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		for port, want := range map[uint16]bool{25: true, 60: false, 6325: true, 6360: false} {
			frame := serialize(t, &layers.Ethernet{SrcMAC: macs[0], DstMAC: macs[1], EthernetType: layers.EthernetTypeIPv4},
				&layers.IPv4{Version: 4, Protocol: layers.IPProtocolUDP, SrcIP: net.IP{10, 42, 0, 1}, DstIP: net.IP{10, 42, 0, 2}}, &layers.UDP{SrcPort: 65535, DstPort: layers.UDPPort(port)})
			if got := f.Match(frame); got != (want != strings.HasPrefix(text, "not")) {
				t.Errorf("%.10s: port %d: %v", text, port, got)
			}
		}
	}
}

// FuzzParse checks that no text makes the parser panic, or a program that the kernel would not take.
func FuzzParse(f *testing.F) {
	for _, text := range []string{
		"tcp port 80 or 443", "not (host 10.42.0.1 and src net fd42::/64)", "src and dst portrange 1-9 || ! icmp6", "ether src 02:42:0a:2a:00:01 && proto 112", "((",
	} {
		f.Add(text)
	}
	frame := make([]byte, 100)
	f.Fuzz(func(t *testing.T, text string) {
		parsed, err := Parse(text)
		if err != nil {
			if strings.ContainsFunc(err.Error(), func(r rune) bool { return r < ' ' || r > '~' }) {
				t.Errorf("%q is not one clean line", err)
			}
			return
		}
		parsed.Match(frame)
		code, err := parsed.Program(100)
		if err != nil || len(code) > maxCode {
			t.Errorf("%d instructions, %v", len(code), err)
		}
	})
}
