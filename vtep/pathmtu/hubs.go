package pathmtu

import (
	"net/netip"
	"slices"
	"time"
)

// Hub is a node that all others can reach. It tells them where the nodes behind NAT are.
type Hub struct {
	Address netip.Addr // identifies the node
	Relays  bool       // it also forwards datagrams between nodes
}

// SetHubs replaces the hubs, in order of preference. This host may be one of them, and the others must be peers. They take effect only
// with keys and Config.SendSymmetric.
func (p *Prober) SetHubs(hubs []Hub) {
	hubs = slices.Clone(hubs)
	p.request(func(a *requests) { a.hubs, a.setHubs = hubs, true })
}

// hubSet holds the hubs of the cluster.
type hubSet struct {
	wanted         []Hub
	all, relays    []*peer // the peers among wanted, and those of them that relay
	includesSelf   bool
	pathChanged    bool // the path to one has changed during this poll
	relaysPrompted time.Time
}

func (s *hubSet) exist() bool { return s.includesSelf || len(s.all) > 0 }

func (s *hubSet) has(p *peer) bool { return slices.Contains(s.all, p) }

// find looks up the hubs among the peers, after the peers, the hubs or this host's own address have changed. It reports whether the result
// is new.
func (s *hubSet) find(host *localHost, peers *directory) (changed bool) {
	all, relays, includedSelf := s.all, s.relays, s.includesSelf
	s.all, s.relays, s.includesSelf = nil, nil, false
	for _, h := range s.wanted {
		p := peers.byName[h.Address]
		switch {
		case !host.extended():
		case h.Address == host.self:
			s.includesSelf = true
		case p != nil && h.Relays:
			s.all, s.relays = append(s.all, p), append(s.relays, p)
		case p != nil:
			s.all = append(s.all, p)
		}
	}
	return !slices.Equal(all, s.all) || !slices.Equal(relays, s.relays) || includedSelf != s.includesSelf
}

// locators returns the hubs that can be asked where a peer is.
func (s *hubSet) locators(p *peer) []*peer {
	return slices.DeleteFunc(slices.Clone(s.all), func(hub *peer) bool { return hub == p || hub.directUDP() == nil })
}

// promptRelays probes the relays themselves while frames for a peer have no path. Without traffic of their own, they are probed too rarely
// to notice which of them works.
func (s *hubSet) promptRelays(now time.Time, p *peer) {
	if !p.hasRelays() || !p.busy(now) || p.chosen.usable() && !p.chosen.search.overdue() || now.Sub(s.relaysPrompted) < time.Second {
		return
	}
	s.relaysPrompted = now
	for _, relay := range s.relays {
		for _, c := range []*candidate{relay.chosen, relay.connection()} {
			if relay != p && c != nil && c.search != nil {
				c.search.Prompt(now)
				relay.wake()
			}
		}
	}
}
