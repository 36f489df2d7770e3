package names

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestResolvConf(t *testing.T) {
	for _, c := range []struct{ text, servers, search string }{
		{"nameserver 192.0.2.1\nnameserver 2001:db8::1\nsearch a.example b.example.\n", "[192.0.2.1 2001:db8::1]", "[a.example b.example]"},
		{"# nameserver 192.0.2.1\n;nameserver 192.0.2.2\n\tnameserver\t192.0.2.3 # a word\r\noptions ndots:5", "[192.0.2.3]", "[]"},
		{"nameserver fe80::1%eth0\nnameserver ::ffff:192.0.2.1\nnameserver 192.0.2.1", "[fe80::1%eth0 192.0.2.1]", "[]"},
		{"nameserver 192.0.2.1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\nnameserver 192.0.2.4", "[192.0.2.1 192.0.2.2 192.0.2.3]", "[]"},
		{"search a.example\ndomain b.example", "[127.0.0.1]", "[b.example]"},
		{"nameserver\nnameserver example\nnameserver 0.0.0.0\nsearch a;reboot \"b\" c", "[127.0.0.1]", "[c]"},
		{"", "[127.0.0.1]", "[]"},
	} {
		got := parseResolvConf([]byte(c.text))
		if fmt.Sprint(got.servers) != c.servers || fmt.Sprint(got.search) != c.search {
			t.Errorf("%q is %v, not %s and %s", c.text, got, c.servers, c.search)
		}
	}
}

// Any input yields at least one resolver and survives a round trip.
func FuzzResolvConf(f *testing.F) {
	f.Add([]byte("nameserver 192.0.2.1\nsearch example.com example.org\noptions ndots:2 timeout:1\n"))
	f.Add([]byte("nameserver fe80::1%eth0\r\ndomain example.com\n#\n;\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		c := parseResolvConf(data)
		if len(c.servers) == 0 || len(c.servers) > maxResolvers {
			t.Fatalf("%d resolvers", len(c.servers))
		}
		again := parseResolvConf([]byte(content(c.servers, c.search)))
		if !slices.Equal(again.servers, c.servers) || !slices.Equal(again.search, c.search) {
			t.Errorf("%v is read again as %v", c, again)
		}
	})
}

func TestReversed(t *testing.T) {
	for _, text := range []string{"192.0.2.1", "10.42.0.255", "2001:db8::1", "fd42::ffff:1"} {
		name, err := dns.ReverseAddr(text)
		if err != nil {
			t.Fatal(err)
		}
		if a, ok := reversed(strings.TrimSuffix(name, ".")); !ok || a != netip.MustParseAddr(text) {
			t.Errorf("%s is %v", name, a)
		}
	}
	for _, name := range []string{"", "in-addr.arpa", "2.0.192.in-addr.arpa", "x.2.0.192.in-addr.arpa", "1.ip6.arpa", "web", strings.Repeat("0.", 33) + "ip6.arpa"} {
		if a, ok := reversed(name); ok {
			t.Errorf("%q is %v", name, a)
		}
	}
}
