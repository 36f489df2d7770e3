//go:build linux

package link

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// A container runtime takes an interface, renames it, and gives it back, as the Docker engine does. Its MTU follows wherever it
// is, and nothing else of it changes.
func TestOfferedInterface(t *testing.T) {
	linktest.Enter(t)
	s, _ := open(t, newVNI(), 1<<42)
	container := linktest.Named(t, "container")
	path := filepath.Join(netname.Dir, container)
	v := Veth{ID: "e1", Interface: "ov0", MAC: addr.MAC{2, 0, 0, 0, 0, 9}, MTU: 1400, TxQueueLen: 100, GSOMaxSize: 60000}

	if got, err := s.Offer(v); err != nil || !got.Made {
		t.Fatalf("offered %+v, %v", got, err)
	}
	if got, err := s.Offer(v); err != nil || got.Made {
		t.Errorf("offered again: %+v, %v", got, err)
	}
	l := linktest.Device(t, "ov0")
	if a := l.Attrs(); a.MTU != 1400 || a.HardwareAddr.String() != v.MAC.String() || a.GSOMaxSize != 60000 {
		t.Errorf("the interface is %+v", a)
	}
	resize := func(mtu int, name string) {
		t.Helper()
		v.MTU = mtu
		if got, err := s.Resize(path, v); err != nil || got.Interface != name {
			t.Fatalf("resized to %d: %+v, %v", mtu, got, err)
		}
	}
	resize(1390, "ov0")

	ns, err := netns.GetFromPath(path)
	linktest.Must(t, err)
	defer ns.Close()
	linktest.Must(t, netlink.LinkSetNsFd(l, int(ns)))
	linktest.In(t, container, func() { linktest.Must(t, netlink.LinkSetName(linktest.Device(t, "ov0"), "eth7")) })
	resize(1380, "eth7")
	linktest.In(t, container, func() {
		if got := linktest.Device(t, "eth7").Attrs().MTU; got != 1380 {
			t.Errorf("MTU %d in the container", got)
		}
	})
	v.Interface = "" // as after a restart of the daemon
	if got, err := s.Offer(v); err != nil || got.Made {
		t.Errorf("taken on: %+v, %v", got, err)
	}

	linktest.Must(t, s.Disconnect("e1"))
	if _, err := s.Offer(v); !errors.Is(err, ErrNotConnected) {
		t.Errorf("taken on although it is gone: %v", err)
	}
	if _, err := s.Resize(path, v); !errors.Is(err, ErrNotConnected) {
		t.Errorf("resized although it is gone: %v", err)
	}
}
