package peers

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/nexthop"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

var segmenting = &health.Check{Message: "segmenting superframes in userspace for this device", Level: slog.LevelInfo}

// fastRoutes finds the bypass of each peer: it knows the devices and the firewall of the host.
type fastRoutes struct {
	cfg    *Config
	host   *host
	routes *route.Resolver

	survey        *nexthop.Survey     // nil = the next update reads the devices again
	uplink        int                 // index of the device with the first local address; 0 = not looked up
	offload       int                 // see Table.OffloadSize
	firewall      *hostFirewall       // nil = there is no fast path
	blocked       map[netip.Addr]bool // underlay addresses whose datagrams this host's firewall drops
	blockedReader hostnet.BlockedReader
}

// open reads the firewall for the first time.
func (f *fastRoutes) open() {
	if f.cfg.Fast == nil {
		return
	}
	// FollowFirewall reports a failure, if the VTEP starts.
	f.firewall = readFirewall(f.cfg.Port, health.New(slog.New(slog.DiscardHandler)))
	f.blocked, _ = f.blockedReader.Read() // as an earlier process has left them
}

// bypass is how the fast path reaches a peer.
type bypass struct {
	direct *tables.Route   // nil = the fast path must not send there
	device int             // index of the uplink towards the peer; 0 = the programs cannot use it, or IPsec covers the peer
	reason slowpath.Reason // why direct is nil, or why the firewall keeps packets off it
}

// between returns the fast-path route if it matches this endpoint and address. After either changes, the bypass is
// stale until the routes are read again.
func (b *bypass) between(e *underlay.Endpoint, to destination, ports []uint16) *tables.Route {
	if e == nil || b.direct == nil {
		return nil
	}
	sameEnds := b.direct.Local == e.Local && b.direct.Peer == to.remote && b.direct.Port == to.port
	if !sameEnds {
		return nil
	}
	direct := *b.direct
	direct.Sources = ports
	return &direct
}

func (b *bypass) equal(o *bypass) bool {
	if b.device != o.device {
		return false
	}
	return b.direct == o.direct || b.direct != nil && o.direct != nil && b.direct.Same(o.direct)
}

// destination is all that the workers need to send to a peer.
type destination struct {
	local, remote netip.Addr
	port          uint16     // as in pathmtu.Choice
	forwardTo     netip.Addr // the peer's name, if remote is a relay
	tlsNode       netip.Addr // the node whose TLS connection takes the datagrams; invalid = they go by UDP
	room          int        // longer datagrams are split; 0 = none can be longer than the path
	deadPorts     uint32
	outside       bool
}

func (p *peer) destination() destination {
	s := &p.status
	d := destination{local: s.Local, remote: s.Remote, port: s.Port, deadPorts: p.deadPorts, outside: p.outside}
	if s.Relay.IsValid() {
		d.forwardTo = s.Address
	}
	if s.TLS {
		d.tlsNode = cmp.Or(s.Relay, s.Address)
	}
	if path := (size{s.PathMTU, p.family, p.splits}); s.Relay.IsValid() || path.needsPieces() {
		d.room = path.datagramRoom()
	}
	return d
}

// publish hands the destinations of all peers to the workers and the fast path.
func (t *Table) publish() {
	dests, direct := make([]underlay.Destination, len(t.peers)), make([]*tables.Route, len(t.peers))
	var devices []int
	for id, p := range t.peers {
		if d := p.bypass.device; d != 0 && !slices.Contains(devices, d) {
			devices = append(devices, d)
		}
		to := p.destination()
		if to.tlsNode.IsValid() {
			dests[id] = underlay.NewConnectedDestination(t.connections.to(to.tlsNode))
			dests[id].Wrap(to.forwardTo, to.room)
			continue
		}
		noPath := addr.IsPlaceholder(to.remote) || t.host.endpoints.At(to.remote) != nil // a node at another site may have this address
		if to.outside || noPath {
			dests[id].Outside = to.outside
			continue
		}
		e, sourcePorts := t.host.endpoints.from(to.local, to.remote), []uint16{t.cfg.Port}
		if to.port != 0 {
			dests[id] = underlay.NewSymmetricDestination(e, netip.AddrPortFrom(to.remote, to.port))
		} else {
			dests[id] = underlay.NewDestination(e, to.remote, t.cfg.Port)
			sourcePorts = dests[id].Avoid(to.deadPorts)
		}
		if to.room != 0 {
			dests[id].Wrap(to.forwardTo, to.room)
		}
		direct[id] = p.bypass.between(e, to, sourcePorts)
	}
	t.cfg.Publish(t.host.endpoints.addresses(), dests, direct, devices)
	if size := offloadSize(direct); size != t.fast.offload {
		t.fast.offload = size
		t.networks.resizeAll()
		t.wake.Notify()
	}
}

// OffloadSize returns the largest inner GSO packet that the fast path sends to most peers, or 0 if it sends them none.
func (t *Table) OffloadSize() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.fast.offload
}

// offloadSize takes the median, so that one peer that comes or fails does not reconfigure all containers.
func offloadSize(routes []*tables.Route) int {
	sizes := make([]int, max(1, len(routes)))
	for i, r := range routes {
		if r != nil {
			sizes[i] = max(0, r.MaxPacket-header.EthernetLen-mtu.Overhead(mtu.FamilyOf(r.Peer), 0))
		}
	}
	slices.Sort(sizes)
	return sizes[(len(sizes)-1)/2]
}

// update updates the bypasses of some peers, and reports whether any has changed. total is the number of all peers.
func (f *fastRoutes) update(peers []*peer, total int) (changed bool) {
	if f.cfg.Fast == nil {
		return false
	}
	// With many peers, small updates follow each other closely. Refresh reports a change of the devices and policies.
	if f.survey == nil || total <= pathmtu.FewPeers {
		f.survey = &nexthop.Survey{Port: f.cfg.Port}
	}
	s := f.survey
	defer s.Close()
	defer f.routes.Close()
	for _, p := range peers {
		next := f.findBypass(s, p)
		changed = changed || !next.equal(&p.bypass)
		p.bypass = next // the reason can change while the route stays
	}
	return changed
}

// firstUplink returns the index of the device that has the first local address, or 0 if the programs cannot use that.
func (f *fastRoutes) firstUplink() int {
	if f.uplink != 0 || len(f.host.endpoints) == 0 {
		return f.uplink
	}
	name, _ := link.HasAddress(f.host.endpoints[0].Local)
	if device, err := netlink.LinkByName(name); err == nil && nexthop.Supported(device) {
		f.uplink = device.Attrs().Index
	}
	return f.uplink
}

func (f *fastRoutes) findBypass(s *nexthop.Survey, p *peer) (b bypass) {
	remote := p.status.Remote
	if p.status.TLS { // probes over UDP go on, and need the program on the uplink
		return bypass{device: cmp.Or(p.bypass.device, f.firstUplink()), reason: slowpath.Reason{ID: slowpath.TLS}}
	}
	if addr.IsPlaceholder(remote) { // its first probe needs the program on the uplink, if the port is shared
		return bypass{device: f.firstUplink(), reason: slowpath.Reason{ID: slowpath.NoRoute}}
	}
	e := f.host.endpoints.from(p.status.Local, remote)
	if e == nil {
		return bypass{reason: slowpath.Reason{ID: slowpath.NoRoute}}
	}
	if !p.known.holds || p.known.hop.Link == nil {
		found, err := s.Find(e.Local, remote)
		p.known.hop = found
		if err != nil {
			p.known.hop = nexthop.Hop{}
			return bypass{reason: nexthop.ReasonOf(err)}
		}
	}
	hop := p.known.hop
	out := hop.Link.Attrs()
	if !nexthop.Supported(hop.Link) {
		return bypass{reason: slowpath.Reason{ID: slowpath.DeviceType, Device: out.Name}}
	}
	if !f.host.scope.Load().Allows(out.Name, remote) { // the programs send by this device only
		return bypass{reason: slowpath.Reason{ID: slowpath.OutsideUnderlay}}
	}
	b.device = out.Index
	if !f.cfg.FastPath() {
		b.reason.ID = slowpath.Disabled
		return b
	}
	if p.status.Relay.IsValid() {
		b.reason.ID = slowpath.Relayed
		return b
	}
	if !p.zeroChecksum {
		b.reason.ID = slowpath.ZeroChecksum
		return b
	}
	direct := &tables.Route{
		Device: out.Index, RawIP: nexthop.RawIP(hop.Link), MaxPacket: hop.MaxPacket(),
		Local: e.Local, Peer: remote, Port: p.status.Port, NextHop: hop.Neighbor, TTL: f.cfg.TTL,
	}
	r := f.setFilter(direct, p, out.Name)
	b.reason = r.reason(direct, f.blocked[remote.WithZone("")])
	if r.byContent {
		return b
	}
	b.direct = direct
	// Such a device takes the workers' batches whole, but the fast path's GSO packets only frame by frame (ADR 0046).
	const reason = "it offloads UDP segmentation, but not tunnel segmentation"
	if s.SegmentsOnlyUDP(hop) {
		direct.MaxPacket = 0
	}
	f.cfg.Health.SetText(segmenting, "device "+out.Name, textIf(direct.MaxPacket == 0, reason), "device", out.Name, "reason", reason)
	return b
}
