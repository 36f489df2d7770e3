package peers

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/internal/tables"
)

const (
	// pollEvery is how often iptables-legacy is checked for changes.
	pollEvery = time.Second
	// After reading the rules, FollowFirewall pauses readShare times as long as that took, up to longestPause.
	readShare    = 4
	longestPause = 5 * time.Second
)

var (
	firewalled = &health.Check{
		Level: slog.LevelWarn, Message: "this host's firewall drops VXLAN of a peer; accept the UDP port in both directions",
		Resolved: "this host's firewall no longer drops VXLAN of a peer",
	}
	perPacket = &health.Check{
		Level: slog.LevelWarn,
		Message: "a firewall rule decides on each VXLAN datagram of a peer, so its traffic is forwarded in userspace, and only while overlayd runs; " +
			"accept the UDP port before that rule to use the fast path",
		Resolved: "no firewall rule decides on each VXLAN datagram of a peer any more",
	}
)

// setFilter completes the route to a peer. It returns false if the peer must not use the fast path.
func (t *Table) setFilter(route *tables.Route, p *peer, device string) bool {
	remotes := slices.Concat([]netip.Addr{route.Peer, p.status.Address}, t.cfg.Tables.VTEP(p.id).Accept)
	rule := func(vni addr.VNI) (r ruling) {
		for _, remote := range remotes {
			if remote.Is4() == route.Local.Is4() {
				r = r.and(t.firewall.on(path{device, route.Local.WithZone(""), remote.WithZone(""), vni}))
			}
		}
		return r
	}
	r := rule(anyVNI)
	for n := range p.networks {
		if r.byVNI && rule(n.VNI).filter == 0 {
			route.Exempt = append(route.Exempt, n.VNI)
		}
	}
	slices.Sort(route.Exempt)
	// The kernel's drops count for more than a prediction. They also keep a peer in an ipset blocked without the daemon.
	if route.Filter = r.filter; t.blocked[route.Peer.WithZone("")] && r.filter&tables.Strict == 0 {
		route.Filter |= tables.Leased | tables.Strict | tables.Renewed
	}
	text := textIf(r.perPacket != nil, r.perPacket)
	t.cfg.Health.SetText(perPacket, "firewall to "+p.status.Address.String(), text, "peer", p.status.Address, "rule", text)
	return r.perPacket == nil
}

// lacksExemption reports whether the route to the peer may have to exempt a network.
func (p *peer) lacksExemption(n *network) bool {
	r := p.bypass.direct
	return r != nil && r.Filter&tables.Strict != 0 && !slices.Contains(r.Exempt, n.VNI)
}

// FollowFirewall applies each change of the host's firewall to the fast path, until ctx ends.
func (t *Table) FollowFirewall(ctx context.Context) {
	if t.cfg.Fast == nil {
		return
	}
	var changed atomic.Bool
	wake := loop.NewSignal()
	watcher, err := nft.WatchTables(isFirewall, func() { changed.Store(true); wake.Notify() })
	if err == nil {
		defer watcher.Close()
	}
	unwatched := err != nil && !nft.Unsupported(err)
	changed.Store(true) // perhaps since New
	var legacy uint64
	var failed bool
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		digest, _ := firewall.LegacyDigest(isFirewall) // readFirewall reports the error
		edited := changed.Swap(false) || digest != legacy || unwatched
		if edited { // first, because reading takes time
			t.cfg.Fast.Revoke()
		}
		if edited || failed {
			legacy, failed = digest, !t.rereadFirewall()
		}
		loop.Sleep(ctx, min(readShare*time.Since(begin), longestPause))
		return loop.UntilWhole(time.Now(), pollEvery)
	})
}

// rereadFirewall updates the filters of all peers, and reports whether the rules could be read.
func (t *Table) rereadFirewall() bool {
	next := readFirewall(t.cfg.Port, t.cfg.Health)
	t.mu.Lock()
	old := maps.Clone(t.firewall.rulings)
	t.mu.Unlock()
	same := len(old) > 0
	for p, was := range old { // without the lock: large sets take long
		now := next.on(p)
		same = same && now == was
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	same = same && len(t.firewall.rulings) == len(old)
	if t.firewall = next; !same && t.updateBypasses(t.peers) {
		t.publish()
	}
	return next.rules != nil
}

// findBlocked notes the peers of which the firewall has lately dropped all datagrams in one direction.
func (t *Table) findBlocked() {
	if t.cfg.Fast == nil || len(t.peers) == 0 {
		return
	}
	blocked, err := hostnet.BlockedPeers()
	if err != nil { // such as a kernel without nftables
		return
	}
	var changed []*peer
	for _, p := range t.peers {
		remote := p.status.Remote.WithZone("")
		if blocked[remote] != t.blocked[remote] {
			changed = append(changed, p)
		}
		t.cfg.Health.SetText(firewalled, "firewall to "+p.status.Address.String(), textIf(blocked[remote], "dropped"),
			"peer", p.status.Address, "address", p.status.Remote, "port", t.cfg.Port)
	}
	t.blocked = blocked
	t.update(changed...)
}
