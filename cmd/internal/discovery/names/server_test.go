package names

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// book is a Directory with one endpoint of IPv4 on the network blue, and one that has no name.
type book struct{}

func (book) Addresses(_ netip.Addr, name string) ([]netip.Addr, bool) {
	return []netip.Addr{netip.MustParseAddr("10.42.0.2")}, name == "web" || name == "web.blue"
}

func (book) Name(_, a netip.Addr) (string, bool) {
	if a == netip.MustParseAddr("10.42.0.2") {
		return "web.blue", true
	}
	return "", netip.MustParsePrefix("10.42.0.0/24").Contains(a)
}

const own = "127.0.0.53" // of the server that is tried

func name(t *testing.T, file string, resolvers ...string) {
	t.Helper()
	linktest.Must(t, os.WriteFile(file, []byte("nameserver "+strings.Join(resolvers, "\nnameserver ")+"\n"), 0o644))
}

// One container cannot exhaust the query limit for the others.
func TestShares(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	file := filepath.Join(t.TempDir(), "resolv.conf")
	name(t, file, "127.0.0.2")
	f := NewForwarder(file, func(netip.Addr) bool { return false }, quiet())
	one, other := netip.MustParseAddr("10.42.0.2"), netip.MustParseAddr("10.42.0.3")
	for range maxEach {
		if err := f.begin(one); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.begin(one); !errors.Is(err, errBusy) {
		t.Errorf("one more: %v", err)
	}
	if err := f.begin(other); err != nil {
		t.Errorf("another container: %v", err)
	}
	f.end(one)
	if err := f.begin(one); err != nil {
		t.Errorf("one less: %v", err)
	}
}
