package vtep

import (
	"log/slog"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/internal/routed"
	"github.com/overlayd/overlayd/vtep/internal/trace"
)

// RoutedSpec is the desired state of a host that routes for a block of a network's addresses.
type RoutedSpec = routed.Spec

// route starts, updates or ends the host's routing for a network.
func (n *network) route(spec *RoutedSpec, log *slog.Logger, h *health.Tracker) error {
	switch host := n.routed.Load(); {
	case spec == nil:
		return n.routed.Swap(nil).Close(true)
	case host != nil:
		host.Set(spec)
		return nil
	}
	host, err := routed.Open(n.cfg.Name, n.cfg.VNI, spec, log, h)
	n.routed.Store(host)
	n.newlySpoofed() // skip drops from before the restart
	return err
}

// newlySpoofed returns what the source check of a routed network has dropped since the last call.
func (n *network) newlySpoofed() map[forward.DropReason]guard.Count {
	fresh, _ := n.spoofed.since(func() (ruleCounters, error) { // after an error, the next call catches up
		c, err := n.routed.Load().Spoofed()
		return ruleCounters{byReason: map[forward.DropReason]guard.Count{forward.SourceIPSpoofed: {Frames: c.Packets, Bytes: c.Bytes}}}, err
	}, nil)
	return fresh
}

// NoPodError means that no container has an address in a block of this host.
type NoPodError = trace.NoPodError
