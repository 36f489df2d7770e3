//go:build e2e

package compare

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestGroups checks that the local paths and a rival carry traffic, and appear in all three reports.
func TestGroups(t *testing.T) {
	root(t)
	linktest.Need(t, "nebula", "nebula-cert")
	data, page := filepath.Join(t.TempDir(), "bench.json"), filepath.Join(t.TempDir(), "bench.html")
	out, progress, err := bench(t, "--overview", "--local-paths", "--rival", "nebula", "--contenders", "kernel", "--workloads", "new-conn",
		"--rounds", "1", "--duration", "100ms", "--json", data, "--html", page, "--overlayd", binary, "--overlayctl", tool)
	if err != nil {
		t.Fatalf("%v\n%s%s", err, progress, out)
	}
	r, err := readReport(data)
	linktest.Must(t, err)
	html, err := os.ReadFile(page)
	linktest.Must(t, err)
	nebula := r.Contenders[2]
	if !strings.Contains(nebula.Version, ".") {
		t.Errorf("no version in %+v", nebula)
	}
	for _, want := range []string{
		"beside Nebula " + nebula.Version,
		"encrypted/nebula",
		"overlayd-egress/bridge-egress",
		"overlayd-published/bridge-published",
		"overlayd-one-host/bridge-one-host",
		"overlayd-host/bridge-host",
	} {
		if !strings.Contains(out, want) || !strings.Contains(string(html), want) {
			t.Errorf("the output or the page lacks %q:\n%s", want, out)
		}
	}
	if again, _, err := bench(t, "show", data); err != nil || again != out {
		t.Errorf("show: %v\n%s", err, again)
	}
}

func TestWireGuardGoRival(t *testing.T) {
	root(t)
	linktest.Need(t, "wireguard-go", "wg")
	tunnel := checkRival(t, "wireguard-go")
	socket := "/var/run/wireguard/" + tunnel.ends[0].device + ".sock"
	_, err := os.Stat(socket)
	linktest.Must(t, err)
	tunnel.close()
	if _, err := os.Stat(socket); err == nil {
		t.Errorf("%s is left behind", socket)
	}
}

// checkRival checks that a rival carries TCP between containers whose MTU fits the tunnel.
func checkRival(t *testing.T, name string) *tunnel {
	s, err := startRival(t, name)
	linktest.Must(t, err)
	_, err = load.Connect(t.Context(), load.ConnectConfig{From: s.path.from, To: s.path.to, Address: s.path.address, Duration: 1})
	linktest.Must(t, err)
	linktest.Must(t, s.path.from.Do(func() error {
		mtu, err := link.MTU(benchhost.Device)
		if mtu != 1440 {
			t.Errorf("the container's MTU is %d", mtu)
		}
		return err
	}))
	return s.tunnel
}
