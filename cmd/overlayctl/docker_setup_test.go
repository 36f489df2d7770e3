package main

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/convert"
)

// The errors are those of Docker 28.
func TestPluginFix(t *testing.T) {
	for text, want := range map[string]string{
		`error during container init: error mounting "/run/docker/plugins" to rootfs at "/host": stat /run/docker/plugins: no such file or directory`: "share that folder",
		"unable to start container process: exec /overlayd-swarm: permission denied: unknown":                                                         "noexec",
		"dial unix /run/docker/plugins/ecb5d0017c14/net.sock: connect: no such file or directory":                                                     "static",
		"failed to create shim task": "`docker run`",
	} {
		if got := pluginFix(text, "/run/docker/plugins", true); !strings.Contains(got, want) {
			t.Errorf("%s: %s", text, got)
		}
	}
}

func TestDataPathAddress(t *testing.T) {
	addresses := func(text string) []netip.Addr { return convert.Addrs(strings.Fields(text)) }
	source := func(to netip.Addr) netip.Addr {
		b := to.As4()
		b[3] = 1
		return netip.AddrFrom4(b)
	}
	for data, want := range map[string]string{
		"":                          "192.0.2.1",
		"192.0.2.2":                 "192.0.2.1",
		"192.0.2.1 198.51.100.2":    "192.0.2.1",
		"198.51.100.1 198.51.100.2": "198.51.100.1",
		"198.51.100.2":              "198.51.100.1", // this host has no container yet
	} {
		got := dataPathAddress(netip.MustParseAddr("192.0.2.1"), addresses("192.0.2.1 192.0.2.2"), addresses(data), source)
		if got.String() != want {
			t.Errorf("%s: got %v", data, got)
		}
	}
}
