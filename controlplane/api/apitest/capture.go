package apitest

import (
	"context"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

var _ api.Capturer = (*Node)(nil)

// Capture implements api.Capturer. It sends Content.Captured once, followed by keepalives.
func (n *Node) Capture(ctx context.Context, _ *overlaydv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
	all := read(n, &n.c.Captured)
	for {
		for _, res := range all {
			if err := send(res); err != nil {
				return err
			}
		}
		if len(all) > 0 {
			last := all[len(all)-1]
			all = []*overlaydv1.CaptureResponse{{Node: last.Node, Missed: last.Missed, MissedDrops: last.MissedDrops}}
		}
		if !loop.Sleep(ctx, 10*time.Millisecond) {
			return ctx.Err()
		}
	}
}
