package evidence

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestListerScansAfterEachChange(t *testing.T) {
	linktest.Enter(t)
	name := linktest.Named(t, "lister")
	mount, path := "/run/netns/"+name, filepath.Join(t.TempDir(), "net")
	linktest.Must(t, os.Symlink(mount, path))
	scans, swept, now := 0, 1, time.Now()
	l := lister{changes: rtnl.OpenChanges(), scan: func() []Namespace {
		scans++
		return []Namespace{{Inode: nsfile.Inode(mount), Path: path}}
	}}
	defer l.changes.Close()
	scansAgain := func() bool {
		before := scans
		l.list(now, swept)
		swept = 1
		return scans > before
	}
	addDevices := func() {
		for i := range 5 { // their notifications overflow the socket
			attrs := netlink.LinkAttrs{Name: fmt.Sprint("a", i)}
			linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: fmt.Sprint("b", i)}))
		}
	}
	for _, c := range []struct {
		what   string
		change func()
	}{
		{"new devices of the host", addDevices},
		{"a new namespace ID", func() { nsfile.AssignID(mount) }},
		{"new devices in that namespace", func() { linktest.In(t, name, addDevices) }},
		{"a sweep that has missed a namespace", func() { swept = 0 }},
		{"a long time", func() { now = now.Add(maxListAge) }},
		{"the loss of a file", func() { linktest.Must(t, os.Remove(path)) }},
	} {
		linktest.Await(t, "the scans to end", func() bool { return !scansAgain() })
		c.change()
		if !scansAgain() {
			t.Errorf("there is no scan after %s", c.what)
		}
	}
}
