package convert

import (
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Loss converts a path's loss measurement for the API. It returns nil if there is none.
func Loss(l pathmtu.Loss) *overlaydv1.PathLoss {
	if l.Sent == 0 {
		return nil
	}
	return &overlaydv1.PathLoss{Ratio: l.Ratio(), Lossy: l.Lossy(), SourcePorts: uint32(l.Ports), DeadSourcePorts: uint32(l.DeadPorts)}
}
