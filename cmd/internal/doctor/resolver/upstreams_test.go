package resolver

import (
	"fmt"
	"testing"
)

func FuzzUpstreams(f *testing.F) {
	for text, want := range map[string]string{
		"nameserver 127.0.0.11\n": "[]",
		"# ExtServers: [host(192.0.2.53) 2001:db8::53]\nnameserver 192.0.2.1\n": "[192.0.2.53 2001:db8::53]",
		"# ExtServers: [fe80::1%\x1b]":                                          "[fe80::1]",
	} {
		if got := fmt.Sprint(parseUpstreams(text)); got != want {
			f.Errorf("%q gives %s, want %s", text, got, want)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		all := parseUpstreams(text)
		for _, a := range all {
			if !a.IsValid() || a.Zone() != "" || len(all) > maxServers {
				t.Errorf("%q gives %v", text, all)
			}
		}
	})
}
