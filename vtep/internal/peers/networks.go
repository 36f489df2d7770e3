package peers

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/link"
)

var fixedTooLarge = &health.Check{
	Level: slog.LevelWarn,
	Message: "the fixed MTU is larger than a path carries, so senders that ignore ICMP errors lose large packets; " +
		"lower mtu or leave it out",
}

// Network holds the immutable settings of a network that a Table needs.
type Network struct {
	Name    string
	VNI     addr.VNI
	Device  string // name of the TAP
	Sandbox bool   // the TAP is not an interface of the host
	Sealed  bool
	MTU     mtu.OverlayMTU // fixed by the operator; 0 = derived
}

type network struct {
	Network
	order int // creation order
	peers []*peer
}

// fitting returns the largest MTU of n that fits a path.
func (n *network) fitting(s size) (mtu.OverlayMTU, error) { return s.fitting(n.Sealed) }

// narrowest returns the peer whose path limits the MTU most. n must have peers.
func (n *network) narrowest() *peer {
	least := n.peers[0]
	for _, p := range n.peers {
		if p.size() != least.size() && p.size().narrower(least.size(), n.Sealed) {
			least = p
		}
	}
	return least
}

func (n *network) subject(p *peer) string { return n.Name + " to " + p.status.Address.String() }

// networks holds the networks, and knows which of them may have to change their size.
type networks struct {
	byName   map[string]*network
	added    int             // networks so far
	alone    map[string]bool // those without peers
	resized  map[string]bool // those whose MTU or GSO size may have changed
	device   mtu.PathMTU     // of the device with the first local address; 0 = not looked up
	expected [2]size         // for networks without peers: the narrowest path that splits, and the narrowest that does not
}

func newNetworks() networks {
	return networks{byName: map[string]*network{}, alone: map[string]bool{}, resized: map[string]bool{}}
}

func (all *networks) add(c Network) *network {
	all.added++
	all.byName[c.Name] = &network{Network: c, order: all.added}
	return all.byName[c.Name]
}

func (all *networks) remove(name string) {
	delete(all.byName, name)
	delete(all.resized, name)
}

func (all *networks) resizeAll() {
	for name := range all.byName {
		all.resized[name] = true
	}
}

// deviceMTU returns the MTU of the device that has the first local address.
func (all *networks) deviceMTU(local netip.Addr) mtu.PathMTU {
	if all.device != 0 {
		return all.device
	}
	all.device = fallbackPath
	if dev, ok := link.HasAddress(local); ok && dev != "lo" {
		if m, err := link.MTU(dev); err == nil {
			all.device = mtu.PathMTU(m)
		}
	}
	return all.device
}

// expect sets the sizes that networks without peers start with.
func (all *networks) expect(least [2]size) {
	if least != all.expected {
		all.expected = least
		maps.Copy(all.resized, all.alone)
	}
}

// expectedFor returns the expected size that limits a network most.
func (all *networks) expectedFor(n *network) size {
	if all.expected[1].narrower(all.expected[0], n.Sealed) {
		return all.expected[1]
	}
	return all.expected[0]
}

// SetMembers sets the peers of a new or existing network, and returns their IDs.
func (t *Table) SetMembers(c Network, names []netip.Addr) (ids []fdb.VTEPID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, known := t.networks.byName[c.Name]
	if !known {
		n = t.networks.add(c)
		if !c.Sandbox {
			t.host.taps.Store(c.Device, true)
		}
	}
	t.setMembers(n, t.add(names...))
	if len(names) == 0 {
		t.networks.alone[n.Name] = true
		t.updateExpected()
		return nil
	}
	if p := n.narrowest(); !known && n.MTU == 0 && p.fits < mtu.PathMTU(p.status.UnderlayMTU) {
		if m, err := n.fitting(p.size()); err == nil {
			t.cfg.Log.Warn("a network starts with a smaller MTU, because the path to a VTEP carries less than its device; nothing to do",
				"network", n.Name, "mtu", m, "peer", p.status.Address, "path_mtu", p.fits, "underlay_mtu", p.status.UnderlayMTU)
		}
	}
	for _, p := range n.peers {
		ids = append(ids, p.id)
	}
	return ids
}

// setMembers replaces the peers of a network. It calls the prober only if a peer gets its first network or loses its last.
func (t *Table) setMembers(n *network, peers []*peer) {
	changed := slices.ContainsFunc(peers, func(p *peer) bool { return len(p.networks) == 0 })
	for _, p := range n.peers {
		delete(p.networks, n)
	}
	for _, p := range peers {
		p.networks[n] = true
	}
	for _, p := range n.peers {
		if !p.networks[n] {
			changed = changed || len(p.networks) == 0
			t.cfg.Health.SetText(fixedTooLarge, n.subject(p), "")
		}
	}
	n.peers = peers
	delete(t.networks.alone, n.Name)
	if changed {
		t.feed()
	}
	t.update(slices.DeleteFunc(slices.Clone(peers), func(p *peer) bool { return !p.lacksExemption(n) })...)
}

// RemoveNetwork forgets a network, if there is one of this name.
func (t *Table) RemoveNetwork(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.networks.byName[name]; n != nil {
		t.setMembers(n, nil)
		t.networks.remove(name)
		if !n.Sandbox {
			t.host.taps.Delete(n.Device)
		}
	}
}

// MTU returns the configured MTU of a network, or the largest that fits the path to every peer. It warns if a
// configured MTU exceeds a path.
func (t *Table) MTU(name string) (mtu.OverlayMTU, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch n := t.networks.byName[name]; {
	case n.MTU != 0:
		for _, p := range n.peers {
			fits, err := n.fitting(p.size())
			t.cfg.Health.SetText(fixedTooLarge, n.subject(p), textIf(err == nil && n.MTU > fits, fits),
				"network", name, "mtu", n.MTU, "peer", p.status.Address, "fits", fits)
		}
		return n.MTU, nil
	case len(n.peers) > 0:
		p := n.narrowest()
		m, err := n.fitting(p.size())
		if err != nil {
			return 0, fmt.Errorf("deriving the MTU: the path to %v: %w", p.status.Address, err)
		}
		return m, nil
	case n.Sandbox:
		return n.fitting(t.networks.expectedFor(n))
	default:
		return n.fitting(size{path: fallbackPath, family: t.host.family()})
	}
}

// Resize calls apply for each network whose MTU or GSO size may have changed. The next call repeats those for which apply returns false.
func (t *Table) Resize(apply func(network string) bool) {
	t.mu.Lock()
	names := slices.Sorted(maps.Keys(t.networks.resized))
	clear(t.networks.resized)
	t.mu.Unlock()
	names = slices.DeleteFunc(names, apply)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range names {
		t.networks.resized[name] = true
	}
}

// updateExpected derives the size that networks without peers will probably need later, so that their MTU need not change
// then. It follows from the underlay device and from the paths to the nodes that are probed already.
func (t *Table) updateExpected() {
	if len(t.networks.alone) == 0 || len(t.host.endpoints) == 0 {
		return
	}
	local := t.host.endpoints[0].Local
	own := size{t.networks.deviceMTU(local), mtu.FamilyOf(local), t.cluster.member}
	least := [2]size{own, own}
	for name := range t.probes.byName {
		known, ok := t.provenTo(name)
		s, kind := size{known.MTU, mtu.FamilyOf(known.Remote), known.Splits}, 1
		if s.splits {
			kind = 0
		}
		if ok && s.narrower(least[kind], false) {
			least[kind] = s
		}
	}
	t.networks.expect(least)
}
