package vtep

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/vtep/internal/peers"
)

// paths keeps the sockets, the peers' routes and the MTUs in step with this host's addresses and routes. VTEP.change guards it.
type paths struct {
	configured []netip.Addr // the underlay addresses; empty = derived from the routes to the peers
	peers      *peers.Table
	sockets    *sockets
	workers    *workerPool
	mtus       *mtus
	log        *slog.Logger
}

// followRoutes applies a change of the host's addresses or routes.
func (p *paths) followRoutes() {
	p.followAddresses(true)
	p.peers.Refresh()
	p.peers.Resize(p.mtus.follow)
}

// followPeers updates the underlay addresses, and the MTUs of networks whose peers have changed.
func (p *paths) followPeers(networks ...string) {
	if len(networks) > 0 {
		p.followAddresses(false) // the peers may use a new address family
	}
	for _, name := range networks {
		p.mtus.follow(name)
	}
}

// followAddresses starts to use new underlay addresses, if they are derived and have changed.
func (p *paths) followAddresses(routesChanged bool) {
	opened, unused, err := p.moveEndpoints(routesChanged)
	if err != nil {
		p.log.Warn("this host's addresses changed, but no new underlay address works; keeping the old one", "error", err)
		return
	}
	for _, e := range opened {
		if err := p.workers.each(func(w *worker) error { return w.listen(e) }); err != nil {
			p.log.Error("cannot receive from the new underlay address", "address", e.Local, "error", err)
			continue
		}
		p.log.Info("changed the underlay address", "address", e.Local)
	}
	for _, e := range unused {
		err := p.workers.each(func(w *worker) error { return w.stopListening(e) })
		if err := errors.Join(err, p.sockets.retire(e)); err != nil {
			p.log.Warn("cannot close the sockets of an old underlay address", "address", e.Local, "error", err)
		}
	}
}

// moveEndpoints opens endpoints for new local addresses. It returns the new endpoints and those no longer used for sending.
func (p *paths) moveEndpoints(routesChanged bool) (opened, unused peers.Endpoints, err error) {
	locals, err := localAddresses(p.configured, func() ([]netip.Addr, error) { return p.peers.Sources(routesChanged) })
	if errors.Is(err, peers.ErrNoPeers) {
		return nil, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	opened, unused, err = p.sockets.move(locals)
	if len(opened)+len(unused) > 0 {
		p.peers.SetEndpoints(p.sockets.all())
	}
	return opened, unused, err
}

// localAddresses returns the configured underlay addresses, or else the derived ones.
func localAddresses(configured []netip.Addr, derive func() ([]netip.Addr, error)) ([]netip.Addr, error) {
	if len(configured) > 0 {
		return configured, nil
	}
	locals, err := derive()
	if err != nil {
		return nil, &HostError{"underlay.addresses", fmt.Errorf("none is configured, and none can be derived: %w", err)}
	}
	return locals, nil
}

// checkPeers validates the new peers of a network.
func (p *paths) checkPeers(peers []netip.Addr) error {
	if err := validatePeers("", peers, p.configured, p.nodes()); err != nil {
		return err
	}
	for i, peer := range peers {
		if p.isOwn(peer) {
			return &ConfigError{fmt.Sprintf("peers[%d]", i), fmt.Errorf("%v is this host's own address: list remote hosts only", peer)}
		}
	}
	return nil
}

// isOwn reports whether the name of a peer would stand for this host.
func (p *paths) isOwn(name netip.Addr) bool { return p.sockets.has(name) && !p.peers.AtOtherSite(name) }

// nodes returns what validatePeers has to know of the cluster.
func (p *paths) nodes() knownNodes { return knownNodes{p.peers.Nodes(), p.peers.BehindNAT()} }

func (p *paths) checkNode(n *Node) error {
	if err := unicast(n.Address); err != nil {
		return &ConfigError{"address", err}
	}
	if p.sockets.has(n.Address) && !p.peers.BehindNAT() {
		return &ConfigError{"address", fmt.Errorf("%v is this host's own address: list remote hosts only", n.Address)}
	}
	if len(n.Candidates) > MaxCandidates {
		return &ConfigError{
			"candidates",
			fmt.Errorf("%d are listed, but at most %d are probed: remove the unreachable ones", len(n.Candidates), MaxCandidates),
		}
	}
	if err := validateAddresses("candidates", n.Candidates); err != nil {
		return err
	}
	if !slices.Contains(n.Candidates, n.Address) {
		return &ConfigError{"candidates", errors.New("the address that names the host is missing: add it")}
	}
	return nil
}

// setNodes sets nodes, and removes those without candidates.
func (p *paths) setNodes(nodes []Node) {
	changed := p.peers.SetNodes(nodes...)
	if len(changed) == 0 {
		return
	}
	p.followAddresses(false)
	p.peers.RefreshNodes(changed...)
	p.peers.Resize(p.mtus.follow)
}
