package controlplane

import (
	"context"
	"slices"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// A network keeps the DNS behaviour of the version at which it was created. The state does not record that version, and a new
// field would lock out released nodes. So each node notes the networks that it sees before version 4 in node.json, which
// earlier releases preserve, and a manager passes its list to the hosts that join.
const (
	earlyBefore = 4
	earlyEvery  = time.Second // limits the cost of listing the networks
)

// IsEarlyNetwork reports whether a network, by its ID, existed before the cluster had version 4. It is false if be8732c
// raised the version.
func (n *Node) IsEarlyNetwork(id string) bool {
	if n.Tables().Rules() < earlyBefore {
		return true
	}
	m := n.member.Load()
	return m != nil && slices.Contains(m.file.get().EarlyNetworks, id)
}

// noteEarlyNetworks keeps the list current until ctx ends. The restore of a backup may lower the version again.
func (m *member) noteEarlyNetworks(ctx context.Context, changed loop.Signal) {
	unsaved := false
	loop.Run(ctx, changed, func() time.Duration {
		if ids := m.earlyNetworks(); len(ids) > 0 && !slices.Equal(ids, m.file.get().EarlyNetworks) {
			m.file.set(func(l *local) { l.EarlyNetworks = ids })
			unsaved = true
		}
		if unsaved {
			unsaved = m.file.save() != nil // the replica reports a full disk
		}
		if m.peers.Replica.Rules() < earlyBefore {
			loop.Sleep(ctx, earlyEvery)
		}
		return loop.Idle
	})
}

// earlyNetworks returns the IDs of all networks, or nil from version 4 on.
func (m *member) earlyNetworks() (ids []string) {
	t := m.peers.Replica
	if t.Rules() >= earlyBefore {
		return nil
	}
	for _, n := range t.Networks() {
		ids = append(ids, n.Id)
	}
	if t.Rules() >= earlyBefore { // it has just risen
		return nil
	}
	return ids
}
