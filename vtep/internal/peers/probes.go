package peers

import (
	"context"
	"log/slog"
	"maps"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

const (
	// maxIdleNodes is the largest number of known nodes at which all of them are probed, even without a common
	// network. That lets a new network start with the right MTU. With more nodes it would cost too much traffic.
	maxIdleNodes = 64
	// searchGrace delays intermediate results of the prober; most searches finish within it. A sender caches a smaller
	// MTU from ICMP for ten minutes (RFC 1191, section 6.3; RFC 8201, section 4).
	searchGrace = 300 * time.Millisecond
	// Applying results takes time in proportion to all peers, however few results there are. So Run then rests for restPerWork times
	// as long, up to longestRest, and further results wait for one batch.
	restPerWork = 30
	longestRest = time.Second
)

var (
	narrowPath = &health.Check{
		Level: slog.LevelWarn, Message: "the path to a VTEP carries less than its device; adjusted the overlay, nothing to do",
		Resolved: "the path to a VTEP carries as much as its device again",
	}
	deadPath = &health.Check{
		Level: slog.LevelWarn, Message: "one of several equal paths to a VTEP is dead; moved its flows to other source ports",
		Resolved: "all equal paths to a VTEP work again",
	}
	noAnswer = &health.Check{
		Level: slog.LevelInfo,
		Message: "a VTEP does not answer path probes, so its path MTU is that of the route; " +
			"if a router on the way carries less, set that MTU on the route",
	}
)

func subject(name netip.Addr) string { return "path to " + name.String() }

// isProof reports whether a choice is the result of a finished search.
func isProof(c *pathmtu.Choice) bool {
	return c.Settled && c.State == pathmtu.StateReachable && c.Learned == pathmtu.LearnedProbe
}

// withRelayHeader returns the size that networks get from a path MTU. A relayed path splits what the relay's header displaces.
func withRelayHeader(path mtu.PathMTU, relay netip.Addr) mtu.PathMTU {
	if relay.IsValid() {
		return path + header.RelayLen
	}
	return path
}

func (t *Table) openProber(cfg pathmtu.Config) (err error) {
	cfg.Log = t.cfg.Log
	cfg.SendFrom = func(source int, local, remote netip.Addr, payload []byte) error {
		send := t.host.sender(func(e *underlay.Endpoint, a netip.Addr, b []byte) error { return e.SendFrom(source, a, b) })
		return send(local, remote, payload)
	}
	cfg.Port = t.cfg.Port
	cfg.SendSymmetric = func(local netip.Addr, remote netip.AddrPort, payload []byte) error {
		send := t.host.sender(func(e *underlay.Endpoint, _ netip.Addr, b []byte) error { return e.SendSymmetric(remote, b) })
		return send(local, remote.Addr(), payload)
	}
	if t.cfg.ZeroChecksum {
		cfg.SendZeroChecksum = t.host.sender((*underlay.Endpoint).SendZeroChecksum)
	}
	cfg.Route = t.host.proberRoutes()
	cfg.Traffic = func(name netip.Addr) uint64 { return t.vtep(name).Unicast() }
	cfg.Received = func(name netip.Addr) uint64 { return uint64(t.vtep(name).HeardUnicast()) }
	// The prober must not block here, or it would measure the delay as path RTT.
	cfg.Changed = func(c pathmtu.Choice) {
		t.probes.latest.Store(c.Peer, c)
		t.wake.Notify()
	}
	t.Prober, err = pathmtu.New(cfg)
	return err
}

// vtep returns the packet path's entry of a peer, or the zero VTEP. It does not take the lock.
func (t *Table) vtep(name netip.Addr) forward.VTEP {
	id, ok := t.ID(name)
	if !ok {
		return forward.VTEP{}
	}
	return t.cfg.Tables.VTEP(id)
}

// CheckPaths has the paths to some peers confirmed once. It needs path probes.
func (t *Table) CheckPaths(names []netip.Addr) {
	if t.Prober != nil {
		t.Prober.Check(names)
	}
}

// TellKeyless tells a peer that this host has none of its encryption keys. It needs path probes.
func (t *Table) TellKeyless(name netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.find(name) {
		if t.Prober != nil && (p.status.Local.IsValid() || p.status.TLS) {
			t.Prober.Keyless(p.status.Local, p.controlAddress())
		}
	}
}

// controlAddress returns the address to which the prober sends a control message for a peer.
func (p *peer) controlAddress() netip.Addr {
	if p.status.Port != 0 || p.status.Relay.IsValid() || p.status.TLS {
		return p.status.Address
	}
	return p.status.Remote
}

// feed tells the prober which peers to probe.
func (t *Table) feed() {
	if t.Prober == nil {
		return
	}
	t.followNAT()
	served := t.cluster.served()
	t.add(served...) // the packet path has to know them too
	names := append(t.members(), served...)
	if len(t.cluster.nodes) <= maxIdleNodes {
		names = slices.AppendSeq(names, maps.Keys(t.cluster.nodes))
	}
	slices.SortFunc(names, netip.Addr.Compare)
	names = slices.Compact(names)
	gone, list := t.probes.setPeers(names), make([]pathmtu.Peer, 0, len(names))
	for _, name := range names {
		// Skip addresses that this host also has, because probes would loop back.
		own := func(a netip.Addr) bool { return t.host.endpoints.At(a) != nil }
		_, isNode := t.cluster.nodes[name]
		list = append(list, pathmtu.Peer{
			Address: name, Candidates: slices.DeleteFunc(slices.Clone(t.cluster.nodes[name].Candidates), own), Node: isNode,
			Outside: t.proven[name].Outside,
		})
	}
	t.Prober.SetPeers(list)
	for name := range gone {
		t.cfg.Health.Forget(subject(name))
	}
	t.updateExpected()
}

// Run applies and saves the results of the prober until ctx ends. It calls resize when the MTU of a network may have changed.
func (t *Table) Run(ctx context.Context, resize func()) {
	saved := t.records()
	loop.Run(ctx, t.wake, func() time.Duration {
		began := time.Now()
		wait, resized := t.applyResults(began)
		if now := t.records(); !maps.Equal(now, saved) && now.save(t.cfg.File, t.cfg.Health) {
			saved = now
		}
		rest := min(restPerWork*time.Since(began), longestRest)
		if resized {
			resize()
		}
		if t.cfg.Tables.VTEPs() <= pathmtu.FewPeers {
			return wait
		}
		loop.Sleep(ctx, rest)
		if wait == loop.Idle {
			return wait
		}
		return wait - rest
	})
}

// applyResults updates the addresses and sizes that datagrams use. It returns when the next held result is due.
func (t *Table) applyResults(now time.Time) (wait time.Duration, resized bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.probes.hold(now)
	wait = loop.Idle
	var changed []netip.Addr
	for name, p := range t.probes.byName {
		if p.held == nil {
			continue
		}
		if now.Before(p.heldUntil) && t.isPremature(p.held) {
			wait = min(wait, p.heldUntil.Sub(now))
			continue
		}
		p.choice, p.held, changed = *p.held, nil, append(changed, name)
		dead := bits.OnesCount32(p.choice.DeadPorts)
		t.cfg.Health.SetText(deadPath, subject(name), textIf(dead > 0, dead), "peer", name, "dead_ports", dead)
		if c := &p.choice; isProof(c) {
			t.proven[name] = provenPath{
				Remote: c.Remote, Local: c.Local, MTU: withRelayHeader(c.Path, c.Relay), Splits: c.Splits, Outside: t.outsideOf(c),
				fleeting: c.Relay.IsValid() || c.TLS || addr.IsPlaceholder(name),
			}
			t.cfg.Health.SetText(narrowPath, subject(name), textIf(mtu.UnderlayMTU(c.Path) < c.Underlay, c.Remote, c.Path),
				"peer", name, "address", c.Remote, "device", c.Device, "underlay_mtu", c.Underlay, "path_mtu", c.Path)
		}
	}
	peers := t.find(changed...)
	for _, p := range peers {
		p.known.holds = len(t.peers) > pathmtu.FewPeers && p.known.confirmedBy(&t.probes.byName[p.status.Address].choice)
	}
	t.update(peers...)
	for _, p := range peers {
		p.known.holds = false
	}
	t.updateExpected()
	return wait, len(t.networks.resized) > 0
}

// isPremature reports whether a choice is likely to be replaced at once: it makes packets smaller while the search goes on,
// or it leaves the address that was used before a restart, whose answer may still be on its way.
func (t *Table) isPremature(c *pathmtu.Choice) bool {
	if known, ok := t.provenTo(c.Peer); ok && known.restored {
		return c.State == pathmtu.StateReachable && c.Remote != known.Remote
	}
	id, ok := t.ID(c.Peer)
	searching := !c.Settled && c.Learned == pathmtu.LearnedProbe
	if !ok || !searching {
		return false
	}
	current := &t.peers[id].status
	return current.Remote == c.Remote && current.Relay == c.Relay && c.Path < current.PathMTU
}

// Check finds peers that are firewalled or send frames but answer no probes, and drops outdated paths. Call it every few seconds.
func (t *Table) Check(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.filter.read) >= filterEvery {
		t.filter.update(now)
	}
	t.update(t.fast.findBlocked(t.peers)...)
	for name, p := range t.probes.byName {
		if p.choice.State != pathmtu.StateUnanswered && !p.reported && p.muteSince.IsZero() {
			continue
		}
		id, ok := t.ID(name)
		switch c := &p.choice; {
		case c.State != pathmtu.StateUnanswered:
			p.muteSince, p.reported = time.Time{}, false
			t.cfg.Health.SetText(noAnswer, subject(name), "")
		case !ok || !c.Settled || t.cfg.Tables.VTEP(id).Heard() == 0:
		case !t.proven[name].restored:
			p.reported = true
			t.cfg.Health.SetText(noAnswer, subject(name), "unanswered", "peer", name, "device", c.Device, "mtu", c.Path)
		case p.muteSince.IsZero():
			p.muteSince = now
		case now.Sub(p.muteSince) >= restoreFor: // it runs without probes now, so nothing would ever correct the old result
			delete(t.proven, name)
			t.update(t.peers[id])
			t.wake.Notify()
		}
	}
	for name, known := range t.proven {
		if t.probes.byName[name] == nil && (!known.restored || now.Sub(t.cfg.Start) >= restoreFor) {
			delete(t.proven, name)
			t.wake.Notify()
		}
	}
}
