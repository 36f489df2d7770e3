package vtep

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/nat"
)

// ignoreOldDrops reads what the guard rules have counted for an earlier process. It also finds out whether the kernel has such rules.
func (v *VTEP) ignoreOldDrops(n *network) {
	if !n.sandbox.Guarded() {
		return
	}
	if _, err := v.newlyGuarded(n); sandbox.NoNftables(err) || errors.Is(err, unix.EINVAL) { // which is how nfnetlink says it
		v.features.missing(FeaturePortGuard, err)
	} else if err != nil {
		v.log.Warn("cannot read the drop counters at the containers' ports; older drops will count as new ones", "network", n.cfg.Name, "error", err)
	}
}

// countGuarded adds new drops by the rules to the network's counters, as frames that came from containers and were
// dropped.
func (v *VTEP) countGuarded(n *network) {
	if !n.sandbox.Guarded() {
		return
	}
	fresh, err := v.newlyGuarded(n)
	if err != nil {
		v.log.Debug("cannot read the drop counters at the containers' ports", "network", n.cfg.Name, "error", err)
	}
	v.addDrops(n, fresh)
}

// addDrops counts frames that were dropped before they reached the VTEP.
func (v *VTEP) addDrops(n *network, fresh map[forward.DropReason]guard.Count) {
	for reason, c := range fresh {
		n.fwd.Counters.TAPIn.Add(int(c.Frames), int(c.Bytes))
		n.fwd.Counters.Drops.Add(reason, int(c.Frames), v.now())
	}
}

func (v *VTEP) newlyGuarded(n *network) (map[forward.DropReason]guard.Count, error) {
	fresh, err := n.guarded.since(func() (c ruleCounters, err error) {
		err = n.in(func() (err error) {
			if c.byReason, err = guard.Counts(); err == nil {
				c.byMAC, err = guard.Strangers()
			}
			return err
		})
		return c, err
	}, func(m addr.MAC) bool { _, is := n.fwd.FDB.LookupStatic(m); return is })
	if err != nil {
		return nil, fmt.Errorf("network %s: %w", n.cfg.Name, err)
	}
	return fresh, nil
}

// countRouted adds what the host's rules have dropped since it was last called to the network's counters: as frames that came from
// this host's side and were dropped.
func (v *VTEP) countRouted(n *network) {
	r := n.sandbox.Gateway()
	if r == nil {
		return
	}
	fresh, err := n.unrouted.since(func() (ruleCounters, error) {
		counts, err := nat.Counts(r.Device)
		now := map[forward.DropReason]guard.Count{}
		for reason, c := range counts {
			now[reason] = guard.Count(c)
		}
		return ruleCounters{byReason: now}, err
	}, nil)
	if err != nil {
		v.log.Debug("cannot read the drop counters of the host's rules", "network", n.cfg.Name, "error", err)
	}
	v.addDrops(n, fresh)
}

// Obstacles says which firewall rules of others keep containers from the rest of the world, each with the remedy.
func (v *VTEP) Obstacles() []string {
	if !v.hasGateways() {
		return nil
	}
	out, err := nat.Obstacles()
	if err != nil {
		v.log.Debug("cannot look for firewall rules that block containers", "error", err)
	}
	return out
}

// bridgeObstacles says which firewall rules of others keep a TAP of the host from the other ports of its bridge, each with the remedy.
func (v *VTEP) bridgeObstacles(n *network) []string {
	bridge := link.BridgeOf(n.cfg.Device)
	if bridge == "" {
		return nil
	}
	out, err := nat.BridgeObstacles(bridge)
	if err != nil {
		v.log.Debug("cannot look for firewall rules that block a bridge", "bridge", bridge, "error", err)
	}
	return out
}

func (v *VTEP) hasGateways() bool {
	return slices.ContainsFunc(v.all(), func(n *network) bool { return n.sandbox.Gateway() != nil })
}
