package controlplane

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/loop"
)

// If all hosts get new addresses at once, no node knows where to call. A node that has lost its managers therefore broadcasts a beacon
// on its LANs, and each manager that hears it calls back. Only that call, over mutual TLS, tells both where the other is.

const (
	// beaconEvery is how often a node checks whether it has lost its managers.
	beaconEvery = 5 * time.Second
	// slowestBeacon is the time between two beacons in a long outage.
	slowestBeacon = 20 * time.Second
	// A manager answers at most maxBeacons, and then waits for beaconPause. That bounds the cost of replayed beacons.
	maxBeacons  = 64
	beaconPause = time.Second
)

// beacon is the unproven claim that a node is at an address.
type beacon struct {
	node string
	from netip.Addr
}

// isolated reports whether this manager knows no leader, or this worker no live manager.
func (m *member) isolated() bool {
	store, leader := m.manager.Agreed()
	if leader != "" {
		return false
	}
	others := m.peers.Managers()
	if len(others) == 0 {
		return false // nobody would answer
	}
	if store != nil {
		return true
	}
	alive := m.peers.Alive()
	return !slices.ContainsFunc(others, func(x peer.Manager) bool { return alive[x.ID] })
}

// sendBeacons broadcasts while this node is isolated, until ctx ends.
func (m *member) sendBeacons(ctx context.Context) {
	pause, wait := beaconEvery, beaconEvery
	for loop.Sleep(ctx, wait) {
		g := m.peers.Gossip()
		if g == nil || !m.isolated() {
			pause, wait = beaconEvery, loop.UntilWhole(time.Now(), beaconEvery)
			continue
		}
		pause = min(pause+time.Second, slowestBeacon)
		wait = pause
		for device, subnets := range m.node.cfg.LANs() {
			for _, own := range subnets {
				err := g.SendBeacon(device, own.Addr())
				m.log.Debug("looking for the managers on a LAN", "device", device, "address", own, "error", err)
			}
		}
	}
}

// heardBeacon queues a beacon on a manager. Workers do not answer, or all would call each other while the managers are down.
func (m *member) heardBeacon(node string, from netip.Addr) {
	if node == m.self.ID || m.manager.Server() == nil {
		return
	}
	select {
	case m.beacons <- beacon{node, from}:
	default: // the node sends another one
	}
}

// answerBeacons calls the senders of beacons, until ctx ends.
func (m *member) answerBeacons(ctx context.Context) {
	for {
		var heard []beacon
		select {
		case b := <-m.beacons:
			heard = append(heard, b)
		case <-ctx.Done():
			return
		}
		for range min(len(m.beacons), maxBeacons-1) {
			b := <-m.beacons
			if !slices.Contains(heard, b) {
				heard = append(heard, b)
			}
		}
		lans := m.node.cfg.LANs()
		peer.AskAll(heard, func(b beacon) (identity.Identity, error) {
			n := m.peers.Newest().Node(b.node)
			if n == nil || !onLAN(lans, b.from) {
				return identity.Identity{}, nil
			}
			other, _, err := m.peers.Greet(ctx, n.Id, netip.AddrPortFrom(b.from, uint16(n.ControlPort)).String())
			m.log.Debug("called a node that looks for the managers", "peer", n.Name, "address", b.from, "error", err)
			return other, err
		})
		loop.Sleep(ctx, beaconPause)
	}
}

func onLAN(lans map[string][]netip.Prefix, a netip.Addr) bool {
	for _, subnets := range lans {
		if slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return true
		}
	}
	return false
}
