package api

import (
	"strings"
	"testing"
)

func TestParsePublished(t *testing.T) {
	for in, want := range map[string]string{
		"8080:80":                  "8080:80",
		"8080:80/tcp":              "8080:80",
		"53:53/udp":                "53:53/udp",
		"192.0.2.1:8080:80":        "192.0.2.1:8080:80",
		"127.0.0.1:1:65535/udp":    "127.0.0.1:1:65535/udp",
		"[2001:db8:0::1]:8080:80":  "[2001:db8::1]:8080:80",
		"0.0.0.0:8080:80":          "0.0.0.0:8080:80",
		"[::]:8080:80":             "[::]:8080:80",
		"":                         "not a port",
		"80":                       "not one port",
		"0:80":                     "not one port",
		"80:0":                     "0\" is not a port",
		"80:65536":                 "65536\" is not a port",
		"-1:80":                    "-1\" is not a port",
		"+1:80":                    "+1\" is not a port",
		"a:80":                     "a\" is not a port",
		":80":                      "not one port",
		"80:":                      "not a port",
		":80:80":                   "80:80",
		"2001:db8::1:8080:80":      "[2001:db8::1]:8080:80",
		"[192.0.2.1]:8080:80":      "192.0.2.1:8080:80",
		"[2001:db8::1:8080:80":     "not an address",
		"224.0.0.1:8080:80":        "not an address",
		"[fe80::1%eth0]:8080:80":   "not an address",
		"host:8080:80":             "not an address",
		"80:80/sctp":               "80:80/sctp",
		"80:80/":                   "80:80",
		"80:80/udp/udp":            "no protocol",
		"[::ffff:192.0.2.1]:80:80": "192.0.2.1:80:80",
	} {
		p, err := ParsePublished(in)
		if got := p.String(); err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q is read as %s, %v; want %s", in, got, err, want)
		}
	}
	for _, s := range []string{"8080", "8080:80", "192.0.2.1:8080", "192.0.2.1:8080:80/udp", "[2001:db8::1]:8080:80"} {
		if p, err := ParseHostPort(s); err != nil || p.String() != s {
			t.Errorf("%s is taken for %v, %v", s, p, err)
		}
	}
	if p, err := ParseHostPort("[2001:db8::1]:8080/udp"); err != nil || p.String() != "[2001:db8::1]:8080/udp" {
		t.Errorf("%v, %v", p, err)
	}
}
