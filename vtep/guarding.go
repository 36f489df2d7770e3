package vtep

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/link"
)

// guard updates the rules at the containers' ports, and reports whether they have changed. A new container cannot
// send before that, because its port is not yet part of the bridge. If the kernel has no such rules, only frames that
// leave the host are checked. After any other error, try again.
func (v *VTEP) guard(n *network) (changed bool, err error) {
	if n.sandbox == nil || !n.cfg.Isolate || !v.features.on(FeaturePortGuard) {
		return false, nil
	}
	var ports []guard.Port
	for id, a := range n.attached {
		p := guard.Port{Device: link.HostEnd(id), MAC: a.MAC, MACs: a.Permit.MACs, Addresses: addressesOf(a.Addresses), Allowed: a.Permit.Addresses}
		switch {
		case a.Router:
			p.Routes = subnetsOf(a.Addresses)
		case a.Permit.Router:
			p.Routes = append(subnetsOf(a.Addresses), notRouted()...)
		}
		ports = append(ports, p)
	}
	err = n.in(func() (err error) {
		changed, err = guard.Apply(ports)
		return err
	})
	if noNftables(err) {
		v.features.missing(FeaturePortGuard, err)
		v.log.Warn("cannot keep the containers of this host from spoofing each other; traffic between hosts is still checked", "network", n.cfg.Name, "error", err)
		return false, nil
	}
	if err != nil {
		err = fmt.Errorf("keeping the containers of this host from posing as each other, which --disable port-guard does without: %w", err)
	}
	return changed, err
}

// notRouted are sources that no container may forward: addresses that are valid on one link or host only, and the DNS
// server of the network.
func notRouted() []netip.Prefix {
	return []netip.Prefix{
		netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16"),
		netip.MustParsePrefix("224.0.0.0/3"), netip.MustParsePrefix("::/8"), netip.MustParsePrefix("ff00::/8"),
		netip.MustParsePrefix(resolver6 + "/128"),
	}
}

// unguard removes the rules of an earlier VTEP if this one should have none. Otherwise it ignores what they have
// counted so far.
func (v *VTEP) unguard(n *network) {
	if n.sandbox == nil {
		return
	}
	if !n.cfg.Isolate || !v.features.on(FeaturePortGuard) {
		if err := n.in(guard.Remove); err != nil { // a kernel without nftables has no rules either
			v.log.Debug("cannot remove the rules at the containers' ports", "network", n.cfg.Name, "error", err)
		}
		return
	}
	if _, err := v.newlyGuarded(n); noNftables(err) || errors.Is(err, unix.EINVAL) { // which is how nfnetlink says it
		v.features.missing(FeaturePortGuard, err)
	} else if err != nil {
		v.log.Warn("cannot read the drop counters at the containers' ports; older drops will count as new ones", "network", n.cfg.Name, "error", err)
	}
}

// noNftables reports whether err means that the kernel has no nftables, or not of the family netdev.
func noNftables(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT)
}

// countGuarded adds new drops by the rules to the network's counters, as frames that came from containers and were
// dropped.
func (v *VTEP) countGuarded(n *network) {
	if n.sandbox == nil || !n.cfg.Isolate || !v.features.on(FeaturePortGuard) {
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
