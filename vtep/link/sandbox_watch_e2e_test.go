//go:build linux && e2e

package link

import (
	"log/slog"
	"sync"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A change names its port or station, so that the others need no check. Rules that this process writes are no change.
func TestWatchChanges(t *testing.T) {
	linktest.Enter(t)
	s, _, _, _, _ := watched(t)
	var seen sync.Map
	w, err := s.WatchChanges(slog.New(slog.DiscardHandler), func(c Change) { seen.Store(c, true) })
	linktest.Must(t, err)
	defer w.Close()
	has := func(c Change) bool { _, is := seen.Load(c); return is }
	linktest.In(t, s.Name(), func() {
		conn, err := nftables.New()
		linktest.Must(t, err)
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyNetdev, Name: "own"})
		linktest.Must(t, conn.Flush(), netlink.LinkSetNoMaster(linktest.Device(t, HostEnd("one"))))
		linktest.Await(t, "the port and its station", func() bool {
			return has(Change{Device: HostEnd("one")}) && has(Change{MAC: addr.MAC{2, 0, 0, 0, 0, 1}})
		})
		if has(Change{All: true}) {
			t.Error("everything has to be checked")
		}
		linktest.NFT(t, "delete table netdev own")
		linktest.Await(t, "the rules", func() bool { return has(Change{All: true}) })
	})
}
