package peers

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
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
		Message: "a firewall rule decides on each VXLAN datagram of a peer, so its traffic is forwarded in userspace; " +
			"accept the UDP port before that rule to use the fast path",
		Resolved: "no firewall rule decides on each VXLAN datagram of a peer any more",
	}
)

// setFilter completes the route to a peer, and returns the ruling on it.
func (f *fastRoutes) setFilter(route *tables.Route, p *peer, device string) ruling {
	used := path{device: device, local: route.Local.WithZone(""), remote: route.Peer.WithZone(""), vni: anyVNI}
	r := f.firewall.on(used)
	for n := range p.networks {
		used.vni = n.VNI
		if r.byVNI && f.firewall.on(used).filter == 0 {
			route.Exempt = append(route.Exempt, n.VNI)
		}
	}
	slices.Sort(route.Exempt)
	route.Filter, p.byVNI = f.withDrops(r.filter, used.remote), r.byVNI
	route.From, route.Closed = map[netip.Addr]tables.Filter{}, map[netip.Addr][]netip.Addr{}
	for _, source := range f.sourcesOf(p) {
		in := path{device: device, local: used.local, remote: source.WithZone(""), vni: anyVNI, incoming: true}
		if source != route.Peer {
			back, _ := f.host.route(f.routes, source) // the sockets also accept a source whose route leaves the scope
			e := f.host.endpoints.from(back.Src, source)
			if e == nil || back.Device == "" {
				continue
			}
			in.device, in.local = back.Device, e.Local.WithZone("")
		}
		f.admitSource(route, p, in)
	}
	text := textIf(r.perPacket != nil, r.perPacket)
	f.cfg.Health.SetText(perPacket, "firewall to "+p.status.Address.String(), text, "peer", p.status.Address, "rule", text,
		"stops_with_daemon", r.byContent)
	return r
}

// sourcesOf returns the addresses from which a peer's datagrams are accepted.
func (f *fastRoutes) sourcesOf(p *peer) []netip.Addr {
	v := f.cfg.Tables.VTEP(p.id)
	all := slices.Concat([]netip.Addr{p.status.Remote, p.status.Address}, v.Accept)
	for _, at := range v.AcceptPorts {
		all = append(all, at.Addr())
	}
	all = slices.DeleteFunc(all, addr.IsPlaceholder)
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// withDrops tightens a filter if the kernel drops the datagrams of an address. Its drops count for more than a prediction. They also
// keep a peer in an ipset blocked without the daemon.
func (f *fastRoutes) withDrops(filter tables.Filter, remote netip.Addr) tables.Filter {
	if f.blocked[remote] && filter&tables.Strict == 0 {
		filter |= tables.Leased | tables.Strict | tables.Renewed
	}
	return filter
}

// admitSource adds the source of an incoming path to the route, unless its datagrams have to take the sockets. An exemption holds
// for all sources of a peer, and a lease for all addresses of this host, so the rules must agree with that.
func (f *fastRoutes) admitSource(route *tables.Route, p *peer, in path) {
	on := func(local netip.Addr, vni addr.VNI) ruling {
		r := f.firewall.on(path{in.device, local, in.remote, vni, true})
		p.byVNI = p.byVNI || r.byVNI
		return r
	}
	r := on(in.local, anyVNI)
	filter := f.withDrops(r.filter, in.remote)
	contradictsExemption := func(vni addr.VNI) bool { return filter != r.filter || on(in.local, vni).filter != 0 }
	if in.remote == route.Peer.WithZone("") {
		filter = route.Filter
	} else if r.byContent || slices.ContainsFunc(route.Exempt, contradictsExemption) {
		return
	}
	var closed []netip.Addr // the other addresses of this host at which the fast path must not accept the source
	for _, e := range f.host.endpoints {
		local := e.Local.WithZone("")
		if local == in.local || local.Is4() != in.remote.Is4() {
			continue
		}
		o := on(local, anyVNI)
		same := o.filter == r.filter && o.byVNI == r.byVNI && o.byContent == r.byContent
		for n := range p.networks {
			same = same && (!o.byVNI || on(local, n.VNI).filter == on(in.local, n.VNI).filter)
		}
		switch {
		case same:
		case filter == 0 || o.dropsAll():
			closed = append(closed, e.Local)
		default: // a datagram to one address would earn a lease for the other
			return
		}
	}
	route.From[in.remote] = filter
	if closed != nil {
		route.Closed[in.remote] = closed
	}
}

// lacksExemption reports whether the route to the peer may have to change for a new network.
func (p *peer) lacksExemption(n *network) bool {
	r := p.bypass.direct
	return r != nil && p.byVNI && !slices.Contains(r.Exempt, n.VNI)
}

// FollowFirewall applies each change of the host's firewall to the fast path, until ctx ends.
func (t *Table) FollowFirewall(ctx context.Context) {
	if t.cfg.Fast == nil {
		return
	}
	var changed atomic.Bool
	wake, revoke := loop.NewSignal(), loop.NewSignal()
	var revoker sync.WaitGroup
	defer revoker.Wait()
	revoker.Go(func() { // it must not wait for a reading of the rules, or for the pause after one
		for loop.Wait(ctx, revoke, loop.Idle) {
			t.cfg.Fast.Revoke()
			changed.Store(true)
			wake.Notify()
		}
	})
	watcher, err := nft.WatchTables(isFirewall, revoke.Notify)
	if err == nil {
		defer watcher.Close()
	}
	unwatched := err != nil && !nft.Unsupported(err)
	revoke.Notify() // the rules may have changed since New
	poller := firewall.NewLegacyPoller()
	defer poller.Close()
	var legacy uint64
	var failed bool
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		digest, _ := poller.Digest(isFirewall) // readFirewall reports the error
		polled := digest != legacy || unwatched
		if polled { // first, because reading takes time
			t.cfg.Fast.Revoke()
		}
		notified := changed.Swap(false)
		reread := notified || polled || failed
		if reread {
			legacy, failed = digest, !t.rereadFirewall()
		}
		pause := min(readShare*time.Since(begin), longestPause)
		if reread || pause >= loop.UntilWhole(time.Now(), pollEvery) { // otherwise the wait for the next poll is the pause
			loop.Sleep(ctx, pause)
		}
		return loop.UntilWhole(time.Now(), pollEvery)
	})
}

// rereadFirewall updates the filters of all peers, and reports whether the rules could be read.
func (t *Table) rereadFirewall() bool {
	next := readFirewall(t.cfg.Port, t.cfg.Health)
	t.mu.Lock()
	old := maps.Clone(t.fast.firewall.rulings)
	t.mu.Unlock()
	same := len(old) > 0
	for p, was := range old { // without the lock: large sets take long
		now := next.on(p)
		same = same && now == was
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	same = same && len(t.fast.firewall.rulings) == len(old)
	t.fast.firewall = next
	if !same && t.fast.update(t.peers, len(t.peers)) {
		t.publish()
	}
	return next.rules != nil
}

// findBlocked notes the peers of which the firewall has lately dropped all datagrams in one direction, and returns those for
// which that has changed.
func (f *fastRoutes) findBlocked(peers []*peer) (changed []*peer) {
	if f.cfg.Fast == nil || len(peers) == 0 {
		return nil
	}
	blocked, err := f.blockedReader.Read()
	if err != nil { // such as a kernel without nftables
		return nil
	}
	if len(blocked) == 0 && len(f.blocked) == 0 {
		return nil
	}
	for _, p := range peers {
		remote := p.status.Remote.WithZone("")
		if slices.ContainsFunc(f.sourcesOf(p), func(a netip.Addr) bool { return blocked[a.WithZone("")] != f.blocked[a.WithZone("")] }) {
			changed = append(changed, p)
		}
		f.cfg.Health.SetText(firewalled, "firewall to "+p.status.Address.String(), textIf(blocked[remote], "dropped"),
			"peer", p.status.Address, "address", p.status.Remote, "port", f.cfg.Port)
	}
	f.blocked = blocked
	return changed
}
