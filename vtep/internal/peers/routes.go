package peers

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/vtep/internal/nexthop"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// fallbackPath is the path MTU assumed for a peer without a route: the Ethernet default.
const fallbackPath mtu.PathMTU = 1500

var narrowDevice = &health.Check{
	Level:   slog.LevelWarn,
	Message: "the underlay carries less than the usual 1500 bytes; adjusted the overlay, nothing to do",
}

// lookups is what the kernel has last said about the way to a peer. Thousands of results of probes arrive after a start, and most
// of them confirm that.
type lookups struct {
	remote netip.Addr
	route  link.Route
	err    error
	hop    nexthop.Hop // zero = the lookup has failed, or there was none
	holds  bool        // the current update may use these
}

// confirmedBy reports whether the prober, which makes its own lookups, has found the same route.
func (l *lookups) confirmedBy(c *pathmtu.Choice) bool {
	return l.err == nil && c.Remote == l.remote && c.Local == l.route.Src && c.Device == l.route.Device && c.Underlay == l.route.MTU
}

// routeTo returns the route to an address of a peer.
func (t *Table) routeTo(p *peer, remote netip.Addr) (link.Route, error) {
	if l := &p.known; !l.holds || l.remote != remote {
		*l = lookups{remote: remote}
		l.route, l.err = t.host.route(&t.routes, remote)
	}
	return p.known.route, p.known.err
}

// Refresh looks up all routes again. The caller then calls Resize.
func (t *Table) Refresh() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.networks.device, t.fast.uplink, t.fast.survey = 0, 0, nil
	t.update(t.peers...)
	t.updateExpected()
	if t.Prober != nil {
		t.host.routesChanged.Store(true)
		t.Prober.RoutesChanged()
	}
}

// RefreshNodes applies the changes by SetNodes. The caller then calls Resize.
func (t *Table) RefreshNodes(names ...netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.connections.follow(&t.cluster)
	t.feed()
	t.update(t.find(names...)...)
}

// update looks up and publishes the routes and path MTUs of some peers.
func (t *Table) update(peers ...*peer) {
	if len(peers) == 0 {
		return
	}
	defer t.routes.Close()
	moved, addresses := false, make(map[fdb.VTEPID]forward.VTEPAddress, len(peers))
	for _, p := range peers {
		was, size := p.destination(), p.size()
		addresses[p.id] = t.readRoute(p)
		moved = moved || p.destination() != was
		if p.size() != size {
			for n := range p.networks {
				t.networks.resized[n.Name] = true
			}
		}
	}
	t.cfg.Tables.SetVTEPs(addresses)
	if t.fast.update(peers, len(t.peers)) || moved {
		t.publish()
	}
	t.cfg.Fast.SyncPeers()
}

// routeOf returns the route of the datagrams for a peer, which go to remote.
func (t *Table) routeOf(p *peer, c *pathmtu.Choice, remote netip.Addr, isRestored bool) (link.Route, error) {
	switch {
	case isRestored: // Table.restored has just looked it up
		return p.known.route, p.known.err
	case c.TLS: // the connection works whatever the route of UDP is
		p.known = lookups{}
		if c.Relay.IsValid() {
			return link.Route{Src: c.Local, Device: c.Device, MTU: c.Underlay + header.RelayLen}, nil
		}
		return link.Route{Src: c.Local, Device: c.Device, MTU: c.Underlay}, nil
	}
	return t.routeTo(p, remote)
}

// readRoute looks up the route to a peer, and returns its address and path MTU for the forwarding tables.
func (t *Table) readRoute(p *peer) forward.VTEPAddress {
	name := p.status.Address
	c, probed := t.probes.choice(name)
	restored, isRestored := t.restored(p, &c)
	a := t.addressOf(p, &c, probed)
	if isRestored {
		a.Addr, a.Shared, a.Relayed, c.Relay, c.TLS = restored.Remote, false, false, netip.Addr{}, false
		if c.State != pathmtu.StateReachable {
			a.Splits = restored.Splits && a.Node
		}
	}
	r, err := t.routeOf(p, &c, a.Addr, isRestored)
	p.outside, p.splits = isOutside(err), a.Splits
	s := Status{
		Address: name, Remote: a.Addr, Local: r.Src, Device: r.Device, UnderlayMTU: r.MTU, Learned: LearnedRoute,
		Port: c.Port, Relay: c.Relay, TLS: c.TLS,
	}
	if a.Relayed && err == nil {
		s.UnderlayMTU -= header.RelayLen // as in the path MTU, so that the header does not pass for a narrow hop
	}
	if s.Port == 0 && a.Node && t.cluster.behindNAT() {
		s.Port = t.cfg.Port
	}
	p.zeroChecksum = a.Addr.Is4() || c.ZeroChecksum && c.Local == r.Src && c.Remote == a.Addr
	if addr.IsPlaceholder(a.Addr) {
		a.Path = p.fits // the last path may have left room for a relay's header
	} else {
		p.family = mtu.FamilyOf(a.Addr)
	}
	route := mtu.PathMTU(r.MTU)
	switch {
	case err != nil:
		s.Problem = err.Error()
		if e := t.host.endpoints.from(netip.Addr{}, a.Addr); e != nil {
			s.Local = e.Local
		}
	case isRestored:
		s.Learned, a.Path = LearnedProbe, min(restored.MTU, route)
		p.fits = a.Path
	default:
		s.Learned, a.Path = p.follow(&c, probed, route)
	}
	if err == nil {
		p.routed = true
	}
	if err == nil && !c.TLS {
		t.cfg.Health.SetText(narrowDevice, "device "+r.Device, textIf(route < fallbackPath, route),
			"device", r.Device, "underlay_mtu", r.MTU)
	}
	s.PathMTU, s.Overhead, s.Splits = a.Path, mtu.Overhead(p.family, 0), a.Splits
	s.OverlayMTU, err = size{withRelayHeader(a.Path, c.Relay), p.family, a.Splits}.fitting(false)
	if err != nil {
		s.Problem = cmp.Or(s.Problem, err.Error())
	}
	p.status, p.deadPorts = s, c.DeadPorts
	return a
}

// addressOf returns where the datagrams for a peer go, and from where they may come. probed says that c is valid.
func (t *Table) addressOf(p *peer, c *pathmtu.Choice, probed bool) forward.VTEPAddress {
	name := p.status.Address
	a := forward.VTEPAddress{Path: t.cfg.Tables.VTEP(p.id).Path, Node: t.cluster.isNode(name)}
	_, relays := t.cluster.hub(name)
	a.Relay = relays && a.Node
	switch {
	case probed:
		a.Addr, a.Accept, a.AcceptPorts, a.Batches = c.Remote, c.Accept, c.AcceptPorts, c.Batches
		a.Relayed, a.Splits = c.Relay.IsValid(), c.Splits
		a.Shared = a.Relayed || c.TLS || addr.IsPlaceholder(name)
	case addr.IsPlaceholder(name): // its private addresses may be any host's
		a.Addr, a.Splits = name, a.Node
	default:
		a.Addr, a.Accept, a.Splits = t.assumed(name), t.cluster.nodes[name].Candidates, a.Node
	}
	return a
}

// follow updates p.fits, and returns the path MTU with its source. route is the MTU of the route to the first hop.
func (p *peer) follow(c *pathmtu.Choice, probed bool, route mtu.PathMTU) (learned string, path mtu.PathMTU) {
	path = route
	if c.Relay.IsValid() {
		path -= header.RelayLen
	}
	switch {
	case c.Learned == pathmtu.LearnedProbe:
		// Interfaces keep their size during a search, and while the peer is silent: it may only be restarting.
		path, p.fits = min(c.Path, path), min(p.fits, route)
		if isProof(c) {
			p.fits = withRelayHeader(path, c.Relay)
		}
		return LearnedProbe, path
	case probed && !c.Settled && p.routed:
		// The search has restarted, for example with another local address. Keep the size until it has a result.
		p.fits = min(p.fits, route)
	default:
		p.fits = route
	}
	return LearnedRoute, path
}

// assumed returns the address to use for a peer before path probes have a result, or without them.
func (t *Table) assumed(name netip.Addr) netip.Addr {
	local, candidates := t.host.endpoints, t.cluster.nodes[name].Candidates
	usable := func(a netip.Addr) bool {
		if local.from(netip.Addr{}, a) == nil || local.At(a) != nil {
			return false
		}
		_, err := t.host.route(&t.routes, a)
		return !isOutside(err)
	}
	if len(candidates) > 1 && !usable(name) {
		if i := slices.IndexFunc(candidates, usable); i >= 0 {
			return candidates[i]
		}
	}
	return name
}

func isOutside(err error) bool { return errors.As(err, new(*route.OutsideError)) }

// textIf returns the text of a problem for the health tracker, or "" if there is no problem.
func textIf(problem bool, details ...any) string {
	if !problem {
		return ""
	}
	return fmt.Sprint(details...)
}
