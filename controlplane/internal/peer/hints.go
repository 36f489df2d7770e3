package peer

import (
	"cmp"
	"net/netip"
	"slices"
)

// Hint is what an orchestrator knows about a node. If all managers move at once, nothing else tells where they are. A wrong hint
// costs only a failed handshake.
type Hint struct {
	Address netip.Addr
	Manager bool
}

// SetHints replaces the hints, by node ID. The Directory keeps the map.
func (d *Directory) SetHints(hints map[string]Hint) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hints = hints
}

// hintedManagers returns the other managers that are not among the known ones. They may have joined while this node was down.
func (d *Directory) hintedManagers(known []Manager) (out []Manager) {
	d.mu.Lock()
	hints := d.hints
	d.mu.Unlock()
	for id, h := range hints {
		if h.Manager && id != d.Self.ID && !slices.ContainsFunc(known, func(m Manager) bool { return m.ID == id }) {
			port := cmp.Or(uint16(d.Replica.Node(id).GetControlPort()), d.Self.ControlPort)
			out = append(out, Manager{ID: id, Address: netip.AddrPortFrom(h.Address, port).String()})
		}
	}
	return out
}
