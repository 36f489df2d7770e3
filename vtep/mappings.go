package vtep

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/internal/keys"
	"github.com/overlayd/overlayd/vtep/internal/peers"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// tableWriter writes the peers, the mappings and the flood rate of a network to its forwarding tables. Callers hold VTEP.change.
type tableWriter struct {
	floodRate int // Config.FloodRate
	tables    *forward.Tables
	peers     *peers.Table
	keys      *keys.Ring
	list      *networkList
	sockets   *sockets
	paths     *paths
	workers   *workerPool
	announcer *announcer
	features  *features
}

// fill gives a new network its peers, the stations behind them, and the addresses of its bridge.
func (t *tableWriter) fill(n *network, mappings []addr.Mapping) error {
	t.setPeers(n, n.cfg.Peers)
	byMAC := make(map[addr.MAC][]netip.Addr, len(mappings))
	for _, m := range mappings {
		id, ok := t.tables.Lookup(m.VTEP)
		if !ok {
			return fmt.Errorf("endpoint %v: %v is not a peer", m.MAC, m.VTEP)
		}
		byMAC[m.MAC] = append(byMAC[m.MAC], m.IPs...)
		n.stations.Set(n.fwd, m.MAC, id, byMAC[m.MAC], m.Permit)
	}
	own := slices.Clone(n.cfg.Gateways)
	if n.sandbox != nil && t.features.on(FeatureDNS) {
		own = append(own, sandbox.Resolvers()...)
	}
	if len(own) > 0 {
		n.stations.Set(n.fwd, n.fwd.GatewayMAC, fdb.Local, own, addr.Permit{})
	}
	return nil
}

// update applies the flood rate, the peers and the mappings. If the peers differ, the caller calls paths.followPeers.
func (t *tableWriter) update(n *network, spec *NetworkSpec) (err error) {
	if spec.FloodRate != n.floodRate {
		err = t.setFloodRate(n, spec.FloodRate)
	}
	if !slices.Equal(n.peers, spec.Peers) {
		if err := t.paths.checkPeers(spec.Peers); err != nil {
			return fmt.Errorf("setting the peers of network %q: %w", spec.Name, err)
		}
		// Frames of a station that moves are accepted from both hosts until its mapping has changed.
		both := slices.Concat(n.peers, spec.Peers)
		slices.SortFunc(both, netip.Addr.Compare)
		t.setPeers(n, slices.Compact(both))
		defer t.setPeers(n, spec.Peers)
	}
	unmapped := spec.Unmapped
	if !spec.Partial {
		unmapped = n.stationsBesides(spec.Mappings)
	}
	for _, mac := range unmapped { // first, because another station may have its addresses now
		n.stations.Remove(n.fwd, mac, false)
	}
	for _, m := range spec.Mappings {
		err = cmp.Or(err, t.setMapping(n, m))
	}
	return err
}

// setPeers assigns IDs to the peers and publishes them.
func (t *tableWriter) setPeers(n *network, names []netip.Addr) {
	members := t.peers.SetMembers(peers.Network{
		Name: n.cfg.Name, VNI: n.cfg.VNI, Device: n.cfg.Device, Sandbox: n.cfg.Sandbox, Sealed: n.cfg.Sealed, MTU: n.cfg.MTU,
	}, names)
	n.fwd.SetMembers(members)
	t.checkNewPeers(n, names)
	t.list.setPeers(n, names, members)
	if n.cfg.Sealed {
		t.keys.Wake()
	}
	t.workers.tablesChanged()
}

// checkNewPeers has the paths to the hosts checked that have got their first container on a network. Floods start no probes.
func (t *tableWriter) checkNewPeers(n *network, names []netip.Addr) {
	if len(names) > pathmtu.FewPeers {
		return
	}
	before := t.list.peersOf(n)
	t.peers.CheckPaths(slices.DeleteFunc(slices.Clone(names), func(name netip.Addr) bool { return slices.Contains(before, name) }))
}

// setFloodRate changes the flood rate of a network, and sets the burst to its default.
func (t *tableWriter) setFloodRate(n *network, rate int) error {
	c := Network{Sandbox: n.cfg.Sandbox, FloodRate: cmp.Or(rate, t.floodRate)}
	c.setDefaults()
	if rate < 0 || n.fwd.Limit == nil || c.FloodRate == 0 {
		return &ConfigError{
			"flood_rate",
			fmt.Errorf("%d frames a second cannot be set for network %q: it began without a limit, or the number is out of range",
				rate, n.cfg.Name),
		}
	}
	n.fwd.Limit.Set(c.FloodRate, c.FloodBurst)
	n.floodRate = rate
	return nil
}

// setMapping adds or replaces the mapping of a remote station. An IP address belongs to the station that got it last,
// and a move is announced to local containers.
func (t *tableWriter) setMapping(n *network, m addr.Mapping) error {
	if err := t.checkMapping(n, &m); err != nil {
		return fmt.Errorf("adding %v to network %q: %w", m.MAC, n.cfg.Name, err)
	}
	moved := newAddresses(n, m.MAC, m.IPs)
	n.stations.Set(n.fwd, m.MAC, t.peers.Add(m.VTEP), m.IPs, m.Permit)
	n.fast.Tables.Sync() // before the reply to a queued frame arrives
	t.workers.tablesChanged()
	t.announcer.announce(n, m.MAC, moved)
	return nil
}

func (t *tableWriter) checkMapping(n *network, m *addr.Mapping) error {
	switch {
	case m.MAC.IsMulticast() || m.MAC.IsZero():
		return &ConfigError{"mac", fmt.Errorf("%v is not a unicast MAC address", m.MAC)}
	case len(n.cfg.Gateways) > 0 && m.MAC == gatewayMAC(n.cfg.VNI):
		return &ConfigError{"mac", fmt.Errorf("%v is already used by the network's gateway: choose another", m.MAC)}
	case m.VNI != 0 && m.VNI != n.cfg.VNI:
		return &ConfigError{"vni", fmt.Errorf("%v differs from the network's VNI, %v", m.VNI, n.cfg.VNI)}
	}
	for i, ip := range m.IPs {
		if slices.Contains(n.cfg.Gateways, ip.Unmap()) {
			return &ConfigError{fmt.Sprintf("ips[%d]", i), fmt.Errorf("%v is already used by the network's gateway: choose another", ip)}
		}
	}
	if err := unicast(m.VTEP); err != nil {
		return &ConfigError{"vtep", err}
	}
	if t.paths.isOwn(m.VTEP) {
		return &ConfigError{"vtep", fmt.Errorf("%v is this host's own address: attach the container here", m.VTEP)}
	}
	return nil
}

// stationsBesides returns the static remote stations that are not in mappings.
func (n *network) stationsBesides(mappings []addr.Mapping) (out []addr.MAC) {
	wanted := make(map[addr.MAC]bool, len(mappings))
	for i := range mappings {
		wanted[mappings[i].MAC] = true
		for _, mac := range mappings[i].Permit.MACs {
			wanted[mac] = true
		}
	}
	for e := range n.fwd.FDB.All() {
		if e.Static && e.VTEP != fdb.Local && !wanted[e.MAC] {
			out = append(out, e.MAC)
		}
	}
	return out
}
