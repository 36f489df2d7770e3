package agent

import (
	"bytes"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/keyexchange"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep"
)

var nodeCheck = &health.Check{Name: "not_forwarding", Loss: true, Level: slog.LevelWarn, Message: "cannot use the addresses of a node"}

// nodes configures an open VTEP with the other nodes' addresses and the path probe keys. A node is identified by its
// first address. When that changes, the new address is added before networks use it, and the old one is removed
// afterwards.
type nodes struct {
	vtep   VTEP
	cp     Cluster
	keys   *keyexchange.Exchange
	health *health.Tracker

	set       map[string]vtep.Node // the nodes that were passed to the VTEP, by ID
	stale     []netip.Addr         // identifying addresses that may be obsolete
	probeKeys [][]byte
	self      netip.Addr // this node's identifying address
}

func newNodes(v VTEP, cp Cluster, keys *keyexchange.Exchange, h *health.Tracker) nodes {
	return nodes{vtep: v, cp: cp, keys: keys, health: h, set: map[string]vtep.Node{}}
}

// update applies the nodes that have changed, and reports whether there were any. Those that fail stay marked.
func (ns *nodes) update(v *view) (changed bool) {
	changed = len(v.dirtyNodes) > 0
	err := ns.setProbeKeys(v)
	for _, id := range slices.Sorted(maps.Keys(v.dirtyNodes)) {
		old, had := ns.set[id]
		n := vtep.Node{Address: v.peer(id)}
		if n.Address.IsValid() {
			n.Candidates = state.Addresses(v.nodes[id])
			if !slices.Equal(old.Candidates, n.Candidates) {
				if e := ns.vtep.SetNode(n); e != nil {
					err = e
					continue
				}
			}
			ns.set[id] = n
			ns.keys.SetNode(id, v.nodes[id].Name, n.Address)
		} else {
			delete(ns.set, id)
			ns.keys.RemoveNode(id)
		}
		if had && old.Address != n.Address {
			ns.stale = append(ns.stale, old.Address)
		}
		delete(v.dirtyNodes, id)
	}
	ns.health.Set(nodeCheck, "", err, "retry", retryEvery)
	return changed
}

// removeStale removes identifying addresses that no node uses. Another node may have taken one over, for example after
// a host was reinstalled.
func (ns *nodes) removeStale() {
	for _, a := range ns.stale {
		if !slices.ContainsFunc(slices.Collect(maps.Values(ns.set)), func(n vtep.Node) bool { return n.Address == a }) {
			ns.vtep.RemoveNode(a)
		}
	}
	ns.stale = nil
}

// clear removes all nodes from a VTEP that goes on without the cluster.
func (ns *nodes) clear() error {
	for _, id := range slices.Sorted(maps.Keys(ns.set)) {
		ns.vtep.RemoveNode(ns.set[id].Address)
	}
	clear(ns.set)
	ns.health.Set(nodeCheck, "", nil)
	return ns.vtep.SetProbeKeys(nil, netip.Addr{})
}

// setProbeKeys sets the cluster's path probe keys and this node's identifying address.
func (ns *nodes) setProbeKeys(v *view) error {
	own := v.nodes[v.self]
	if own == nil {
		return nil // the node has left
	}
	var self netip.Addr
	if list := state.Addresses(own); len(list) > 0 {
		self = list[0]
	}
	keys, err := ns.cp.ProbeKeys()
	if err != nil || self == ns.self && slices.EqualFunc(keys, ns.probeKeys, bytes.Equal) {
		return err
	}
	if err := ns.vtep.SetProbeKeys(keys, self); err != nil {
		return err
	}
	ns.probeKeys, ns.self = keys, self
	return nil
}

// carries returns the packet size in bytes that is proven to reach every node, or 0 if that is not known for all. Packets may
// go to any address of a node, so the worst one that answers counts.
func (ns *nodes) carries(paths []vtep.PathStatus) int {
	least := 0
	for _, n := range ns.set {
		at := slices.IndexFunc(paths, func(p vtep.PathStatus) bool { return p.Peer == n.Address })
		if at < 0 || paths[at].Learned != vtep.LearnedProbe || !paths[at].Settled || !Reachable(&paths[at]) {
			return 0
		}
		size := int(paths[at].PathMTU)
		for _, c := range paths[at].Candidates {
			if c.State == "reachable" {
				size = min(size, int(c.PathMTU))
			}
		}
		if least == 0 || size < least {
			least = size
		}
	}
	return least
}

// Reachable reports whether the path's current address is not known to be dead.
func Reachable(p *vtep.PathStatus) bool {
	chosenAndBroken := func(c vtep.CandidateStatus) bool { return c.Chosen && (c.State == "lost" || c.State == "no route") }
	return !slices.ContainsFunc(p.Candidates, chosenAndBroken)
}
