//test:norace

package procfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestReadLongFile(t *testing.T) {
	path, want := filepath.Join(t.TempDir(), "long"), strings.Repeat("0123456789", 1000)
	linktest.Must(t, os.WriteFile(path, []byte(want), 0o600))
	if got := Read(path); got != want {
		t.Errorf("read %d bytes that differ from the file's %d", len(got), len(want))
	}
}

func TestFileFollowsTheKernel(t *testing.T) {
	linktest.Enter(t)
	const setting = "net/ipv4/conf/a/arp_ignore"
	f := File{Path: "/proc/sys/" + setting}
	defer f.Close()
	expect := func(state, want string) {
		t.Helper()
		if got := f.Read(); got != want {
			t.Errorf("the %s file has %q, want %q", state, got, want)
		}
	}
	create := func() {
		linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a"}, PeerName: "b"}))
		linktest.Setting(t, setting, "1")
	}
	expect("missing", "")
	create()
	expect("new", "1\n")
	linktest.Setting(t, setting, "2")
	expect("changed", "2\n")
	linktest.Must(t, netlink.LinkDel(linktest.Device(t, "a")))
	create()
	expect("replaced", "1\n")
	linktest.Must(t, netlink.LinkDel(linktest.Device(t, "a")))
	expect("removed", "")
}
