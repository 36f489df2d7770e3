//test:norace

package nsfile

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestMountPoint(t *testing.T) {
	for line, want := range map[string]string{
		`61 25 0:4 net:[4026532301] /run/netns/a rw shared:2 - nsfs nsfs rw`:   "/run/netns/a",
		`61 25 0:4 net:[4026532301] /run/netns/a\040"b"\134 rw - nsfs nsfs rw`: `/run/netns/a "b"\`,
		`61 25 0:4 mnt:[4026532301] /run/snapd/ns/a.mnt rw - nsfs nsfs rw`:     "",
		`25 1 0:23 / /run rw - tmpfs tmpfs rw`:                                 "",
		`61 25 0:4 net:[4026532301]`:                                           "",
	} {
		if got, ok := mountPoint(line); got != want || ok != (want != "") {
			t.Errorf("%s: got %q and %v, want %q", line, got, ok, want)
		}
	}
}

func FuzzMountPoint(f *testing.F) {
	f.Add(`/run/netns/a "b"\`)
	f.Fuzz(func(t *testing.T, path string) {
		mountPoint(path)
		if path == "" || strings.ContainsFunc(path, func(r rune) bool { return r < ' ' || r > '~' }) {
			return
		}
		escaped := strings.NewReplacer(" ", `\040`, `\`, `\134`).Replace(path)
		if got, _ := mountPoint("61 25 0:4 net:[1] " + escaped + " rw"); got != path {
			t.Errorf("%q is read as %q", path, got)
		}
	})
}

func TestOwnProcessIsListed(t *testing.T) {
	own := Inode("/proc/self/ns/net")
	if !slices.ContainsFunc(slices.Collect(OfProcesses()), func(f File) bool { return f.PID == os.Getpid() && f.Inode == own && Inode(f.Path) == own }) {
		t.Errorf("this process is not listed with the inode %d", own)
	}
}

func TestNamedNamespace(t *testing.T) {
	linktest.Enter(t)
	name := linktest.Named(t, "nsfile")
	want := File{Path: "/run/netns/" + name}
	want.Inode = Inode(want.Path)
	if !slices.Contains(slices.Collect(Named("/run/netns")), want) || !slices.Contains(slices.Collect(Mounted()), want) {
		t.Errorf("%+v is missing in a listing", want)
	}
	if before, assigned := ID(want.Path), AssignID(want.Path); before != NoID || assigned == NoID || ID(want.Path) != assigned {
		t.Errorf("the ID was %d, AssignID returned %d, and now it is %d", before, assigned, ID(want.Path))
	}
	if linktest.Delete(t, name); Inode(want.Path) != 0 || AssignID(want.Path) != NoID {
		t.Error("a deleted namespace has an inode or an ID")
	}
}
