package hooks

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The kernel does not announce that a program was detached, so the periodic check has to find that.
func TestDetachedProgramIsRestored(t *testing.T) {
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a"}, PeerName: "b"}))
	hook, log := bpf.Hook{Device: linktest.Device(t, "a").Attrs().Index}, slog.New(slog.DiscardHandler)
	fast, err := tables.Open(tables.Config{
		Port: header.VXLANPort, Tables: forward.NewTables(), Health: health.New(log),
		Now: func() int64 { return 1 }, Received: new(atomic.Uint64),
	})
	linktest.Must(t, err)
	defer fast.Close()
	for _, classic := range []bool{true, bpf.CheckTCX() != nil} {
		s := New(Config{Tables: fast, Classic: classic, Shared: func() bool { return true }, Health: health.New(log), Log: log})
		s.SetRoutes(nil, nil, []int{hook.Device})
		s.RepairUnderlay(time.Now(), false)
		linktest.Must(t, hook.Remove(fast.IsArrive))
		s.RepairUnderlay(time.Now(), false)
		if all, err := hook.List(); err != nil || len(all) != 1 || !fast.IsArrive(all[0]) {
			t.Errorf("classic %v: attached are %+v, %v", classic, all, err)
		}
		linktest.Must(t, s.Close())
	}
}
