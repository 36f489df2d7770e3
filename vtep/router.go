package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/internal/conntrack"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/nat"
)

// The host is a station of each network that has a way out, by a port of its own on the bridge of the sandbox: an attachment with
// Router set. It routes for the containers of this host, and package nat has the rules for that.

// hostNetNS is the network namespace of this process, in which all of its threads are unless they have entered another.
const hostNetNS = "/proc/thread-self/ns/net"

// claimTime is how long the rules of an earlier VTEP are kept while not all that it had attached is attached again. It counts
// from the start, and from each of its ports that is attached in time. Rules for some would close what was published of others.
const claimTime = 30 * time.Second

// outside is what a VTEP has of the way between networks and the rest of the world. But for dirty, it is guarded by VTEP.change.
type outside struct {
	dirty    atomic.Bool    // rules of the host have changed
	watching *link.Watching // nil: nobody would tell
	rules    nat.Keeper
	due      time.Time       // when the rules are looked at, whatever has been told
	none     bool            // there is no table: no port needs any
	stated   bool            // the table was as it ought to be when it was last looked at
	left     map[string]bool // ports of the host that are not attached again yet; nil before they are listed
	claimed  time.Time       // when one of them was last attached
	held     reservations
	flows    *conntrack.Sweeper // nil before the first rules
}

// hostPort returns the host's port on the network, or nil. v.change is held.
func (n *network) hostPort() *attachment { return hostPortOf(n.attached) }

func hostPortOf(attached map[string]*attachment) *attachment {
	for _, a := range attached {
		if a.Router {
			return a
		}
	}
	return nil
}

func (v *VTEP) hasHostPorts() bool {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return slices.ContainsFunc(v.networks, func(n *network) bool { return hostPortOf(n.attached) != nil })
}

// openWay looks whether the host can have a port on the network, and makes it a router.
func (v *VTEP) openWay(n *network, a *Attachment) error {
	a.NetNS, a.Interface = hostNetNS, nat.DevicePrefix+n.cfg.VNI.String()
	if r := n.hostPort(); r != nil && r.ID != a.ID {
		return &ConfigError{"router", fmt.Errorf("the host has the port %s on this network already: detach endpoint %s first", r.iface, r.ID)}
	}
	for i, p := range a.Addresses {
		if r := link.ShadowedRoute(p.Masked(), a.Interface); r != "" {
			return &HostError{fmt.Sprintf("addresses[%d]", i), fmt.Errorf("the subnet %v overlaps with the route %s of this host, which could not tell the two apart: remove that route, or use another subnet", p.Masked(), r)}
		}
	}
	v.outside.none, v.outside.stated = false, false // if the attachment fails, translate turns forwarding off again
	for _, p := range a.Addresses {
		changed, err := link.BorrowForwarding(p.Addr().Is6())
		if err != nil {
			return &HostError{"router", err}
		}
		if changed {
			v.log.Info("turned on IP forwarding on this host, which containers need to reach the outside", "family", familyOf(p.Addr()))
		}
	}
	return nil
}

func familyOf(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

func subnetsOf(prefixes []netip.Prefix) (out []netip.Prefix) {
	for _, p := range prefixes {
		out = append(out, p.Masked())
	}
	return out
}

// routed describes the network for package nat, if the host has a port on it.
func (n *network) routed() (out nat.Network, ok bool) {
	r := n.hostPort()
	if r == nil {
		return out, false
	}
	out = nat.Network{Device: r.iface, Host: addressesOf(r.Addresses), Subnets: subnetsOf(r.Addresses), Metadata: r.Metadata}
	for _, a := range n.attached {
		if a == r {
			continue
		}
		own := addressesOf(a.Addresses)
		out.Containers, out.Aside = append(out.Containers, own...), append(out.Aside, a.aside...)
		for _, p := range a.Published {
			out.Published = append(out.Published, nat.Published{UDP: p.UDP, SCTP: p.SCTP, Address: p.Address, Port: p.Port, To: own, ToPort: p.ToPort})
		}
	}
	slices.SortFunc(out.Containers, netip.Addr.Compare)
	slices.SortFunc(out.Aside, netip.Addr.Compare)
	slices.SortFunc(out.Published, func(a, b nat.Published) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), a.Address.Compare(b.Address), slices.CompareFunc(a.To, b.To, netip.Addr.Compare), cmp.Compare(a.Protocol(), b.Protocol()))
	})
	return out, true
}

// translate makes the rules of the host agree with what is attached, and reports whether they did not. v.change is held.
func (v *VTEP) translate() (changed bool, err error) {
	var networks []nat.Network
	for _, n := range v.networks {
		if r, ok := n.routed(); ok {
			networks = append(networks, r)
		}
	}
	if len(networks) == 0 && v.outside.none {
		return false, nil
	}
	v.outside.stated = false
	if time.Since(v.start) < claimTime || time.Since(v.outside.claimed) < claimTime {
		if left, err := v.unclaimed(networks); left || err != nil {
			return false, err // it is tried again
		}
	}
	if len(networks) == 0 { // before the rules go that keep others from using it
		if err := link.ReturnForwarding(); err != nil {
			return false, err
		}
	}
	v.outside.rules.NoTransit = borrowedForwarding()
	changed, err = v.outside.rules.Apply(networks)
	if len(networks) == 0 && nat.Unsupported(err) {
		err = nil // a kernel without nftables has no rules either
	}
	if err != nil {
		return false, fmt.Errorf("opening the way between containers and the rest of the world: %w", err)
	}
	if gap := v.outside.rules.Interrupted(); changed || gap {
		if v.outside.flows == nil {
			v.outside.flows = conntrack.NewSweeper(v.log)
		}
		v.outside.flows.Update(networks, gap)
	}
	v.outside.none, v.outside.stated, v.outside.due = len(networks) == 0, true, time.Now().Add(lookEvery)
	if v.outside.none { // nobody would read the notifications
		return changed, v.outside.rules.Close()
	}
	return changed, nil
}

func borrowedForwarding() nat.Families {
	return nat.Families{IPv4: link.ForwardingBorrowed(false), IPv6: link.ForwardingBorrowed(true)}
}

// unclaimed reports whether something that an earlier VTEP had attached is not attached again yet, and may have rules.
func (v *VTEP) unclaimed(networks []nat.Network) (bool, error) {
	o := &v.outside
	if o.left == nil { // once, because there may be thousands of devices
		ports, err := link.Routers()
		if err != nil {
			return true, err
		}
		o.left = map[string]bool{}
		for _, p := range ports {
			o.left[p] = true
		}
	}
	for _, n := range networks {
		if o.left[n.Device] {
			delete(o.left, n.Device)
			o.claimed = time.Now()
		}
	}
	for port := range o.left {
		if _, err := link.MTU(port); err == nil { // it is still there
			return true, nil
		}
		delete(o.left, port)
	}
	for _, n := range v.networks {
		if n.hostPort() == nil || !n.adopted || n.claimed { // nobody has left anything in a new sandbox
			continue
		}
		ids, err := n.sandbox.Endpoints()
		if err != nil || slices.ContainsFunc(ids, func(id string) bool { return n.attached[id] == nil }) {
			return true, err
		}
		n.claimed = true
	}
	return false, nil
}

// withdrawn has the host route no more for what was attached. v.change is held.
func (v *VTEP) withdrawn(a *attachment) {
	if _, err := v.translate(); err != nil {
		v.log.Debug("cannot remove the rules of a detached endpoint; will retry", "endpoint", a.ID, "error", err)
		v.outside.dirty.Store(true)
		v.wake()
	}
	v.released(a.Published, nil)
}

// healRoutes is translate for when something may have changed.
func (v *VTEP) healRoutes(now time.Time, anyway bool) (healed int) {
	v.change.Lock()
	defer v.change.Unlock()
	o := &v.outside
	needed := slices.ContainsFunc(v.networks, func(n *network) bool { return n.hostPort() != nil })
	if !needed {
		if w := o.watching; w != nil {
			o.watching = nil
			w.Close()
		}
		if o.none {
			return 0
		}
	}
	if needed && o.watching == nil {
		o.watching, _ = link.WatchRules(v.log, func() { // without it, the rules are looked at every time
			o.dirty.Store(true)
			v.wake()
		})
		o.due = time.Time{} // nobody has told of what happened before
	}
	if needed && o.rules.NoTransit != borrowedForwarding() { // the kernel does not announce a change from one nonzero value to another
		o.stated = false
	}
	if !o.dirty.Swap(false) && !anyway && o.watching != nil && o.stated && now.Before(o.due) {
		return 0
	}
	const topic = "rules of the host"
	stated := o.stated
	healed, err := v.forwardOn()
	stated = stated && o.rules.NoTransit == borrowedForwarding()
	changed, terr := v.translate()
	err = errors.Join(err, terr)
	if err != nil {
		if v.logOnce(topic, err.Error()) {
			v.log.Warn("cannot repair the nftables rules for the way out of containers; will retry", "error", err)
		}
		return 0
	}
	delete(v.logged, topic)
	if changed && stated {
		v.log.Warn("restored the nftables rules for the way out of containers, which something else had changed")
		healed++
	}
	return healed
}

// forwardOn has the host route again if somebody has turned that off, as sysctl does that reads its files anew. v.change is held.
func (v *VTEP) forwardOn() (healed int, err error) {
	for _, six := range []bool{false, true} {
		if !slices.ContainsFunc(v.networks, func(n *network) bool {
			r := n.hostPort()
			return r != nil && slices.ContainsFunc(r.Addresses, func(p netip.Prefix) bool { return p.Addr().Is6() == six })
		}) {
			continue
		}
		changed, serr := link.BorrowForwarding(six)
		if err = errors.Join(err, serr); changed {
			v.log.Warn("turned IP forwarding on again, which something had turned off; containers need it to reach the outside", "IPv6", six)
			healed++
		}
	}
	return healed, err
}

// countRouted adds what the host's rules have dropped since it was last called to the network's counters: as frames that came from
// this host's side and were dropped.
func (v *VTEP) countRouted(n *network) {
	v.mu.RLock()
	r := hostPortOf(n.attached)
	v.mu.RUnlock()
	if r == nil {
		return
	}
	fresh, err := n.unrouted.since(func() (ruleCounters, error) {
		counts, err := nat.Counts(r.iface)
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
	if !v.hasHostPorts() {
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

// closeWays lets go of what is held for the way out. The rules and the host's ports stay for the next VTEP.
func (v *VTEP) closeWays() error {
	if v.outside.flows != nil {
		v.outside.flows.Close()
	}
	return errors.Join(v.outside.held.keepOnly(nil), v.outside.rules.Close())
}
