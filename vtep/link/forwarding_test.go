package link

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestBorrowForwardingAtOnce turns forwarding on as the networks of a host do after a boot: all at once, and while other devices
// are being made, which keeps the kernel's RTNL lock busy.
func TestBorrowForwardingAtOnce(t *testing.T) {
	const rounds, networks = 300, 4
	ns, err := OpenNamespace(linktest.Named(t, "borrow"))
	linktest.Must(t, err)
	defer ns.Close()
	do := func(f func() error) {
		if err := ns.Do(f); err != nil {
			t.Error(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	var busy sync.WaitGroup
	defer busy.Wait()
	defer stop()
	busy.Go(func() {
		do(func() (err error) {
			for ctx.Err() == nil && err == nil {
				pair := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "busy0"}, PeerName: "busy1"}
				if err = netlink.LinkAdd(pair); err == nil {
					err = netlink.LinkDel(pair)
				}
			}
			return err
		})
	})
	for round := 0; round < rounds && !t.Failed(); round++ {
		var all, ready sync.WaitGroup
		var changes atomic.Int32
		ready.Add(networks)
		for range networks {
			all.Go(func() {
				arrived := sync.OnceFunc(ready.Done)
				defer arrived()
				do(func() error {
					arrived()
					ready.Wait()
					changed, err := BorrowForwarding(false)
					if changed {
						changes.Add(1)
					}
					return err
				})
			})
		}
		all.Wait()
		do(func() error {
			if device := sysctl.Get("net/ipv4/conf/lo/forwarding"); device == "0" || changes.Load() != 1 {
				t.Errorf("round %d: %d calls turned forwarding on, and a device has %s; want 1 call, and a device that forwards", round, changes.Load(), device)
			}
			return ReturnForwarding()
		})
	}
}
