package vtep

import (
	"context"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
)

// sharedPoll is how often the other VXLAN devices on the port are listed while there are any.
const sharedPoll = 10 * time.Second

// watchUnknownVNIs notifies wake when datagrams with unknown VNIs have arrived. It polls less often while they keep
// arriving.
func watchUnknownVNIs(ctx context.Context, drops *forward.Drops, wake loop.Signal) {
	var seen uint64
	for pause := reconcileEvery; loop.Sleep(ctx, loop.UntilWhole(time.Now(), pause)); {
		count, _ := drops.Get(forward.VNIUnknown)
		pause = reconcileEvery
		if count != seen {
			seen, pause = count, sharedPoll
			wake.Notify()
		}
	}
}

// followSharing keeps track of the other VXLAN devices on the port. wake announces changes of the host's devices, and
// datagrams with unknown VNIs, which may be for a device in another namespace. changed is Config.SharingChanged.
func followSharing(ctx context.Context, port *steer.Port, programs *hooks.Set, wake loop.Signal, changed func()) {
	shared := port.Shared()
	var vnis []uint32
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		again := port.FindOthers()
		took := time.Since(begin)
		if port.Shared() != shared {
			shared = !shared
			programs.RepairUnderlay(time.Now(), true)
		}
		if now := port.OtherVNIs(); changed != nil && !slices.Equal(now, vnis) {
			vnis = now
			changed()
		}
		loop.Sleep(ctx, reconcileShare*took) // FindOthers queries every namespace of the host
		if again {
			return sharedPoll
		}
		return loop.Idle
	})
}
