package plugin

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// The client speaks the version that the engine names, and does not ask an old engine for a network without IPv4.
func TestEngineVersion(t *testing.T) {
	for _, c := range []struct{ version, subnet, path, refusal string }{
		{"1.41", "10.42.0.0/24", "/v1.41/networks/create", ""},
		{"1.47", "fd00:42::/64", "", "needs Docker 28"},
		{"1.48", "fd00:42::/64", "/v1.48/networks/create", ""},
		{"", "fd00:42::/64", "/networks/create", ""},
	} {
		socket := filepath.Join(t.TempDir(), "d.sock")
		l, err := net.Listen("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		path := ""
		server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if w.Header().Set("Api-Version", c.version); r.URL.Path != "/_ping" {
				path = r.URL.Path
			}
		})}}
		server.Start()
		var n dockerapi.Network
		n.SetSubnets("overlayd", []netip.Prefix{netip.MustParsePrefix(c.subnet)})
		err = dockerapi.New(socket).CreateNetwork(t.Context(), n)
		server.Close()
		if path != c.path || (err != nil) != (c.refusal != "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s with API %q: asked for %q, %v", c.subnet, c.version, path, err)
		}
	}
}

func TestBridges(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "d.sock")
	if !NewBridges(socket).Internal("docker0") {
		t.Error("without an engine, a bridge counts as open")
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `[{"Id":"0123456789abcdef","Internal":true},{"Id":"fedcba9876543210"},
			{"Id":"1111111111111111","Internal":true,"Options":{"com.docker.network.bridge.name":"vault"}}]`)
	})}}
	server.Start()
	defer server.Close()
	b := NewBridges(socket)
	for device, want := range map[string]bool{"br-0123456789ab": true, "vault": true, "br-fedcba987654": false, "docker0": false} {
		if got := b.Internal(device); got != want {
			t.Errorf("%s is internal: %v", device, got)
		}
	}
}
