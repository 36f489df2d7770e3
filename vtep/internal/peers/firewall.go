package peers

import (
	"log/slog"

	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

var firewalled = &health.Check{
	Level: slog.LevelWarn, Message: "this host's firewall drops VXLAN of a peer; accept the UDP port in both directions",
	Resolved: "this host's firewall no longer drops VXLAN of a peer",
}

// followFirewall takes the peers that the host's firewall blocks off the fast path, which would bypass it. Their packets then
// pass the sockets, so the firewall decides on each.
func (t *Table) followFirewall() {
	if t.cfg.Fast == nil || len(t.peers) == 0 {
		return
	}
	blocked, err := hostnet.BlockedPeers()
	if err != nil { // such as a kernel without nftables
		return
	}
	var changed []*peer
	for _, p := range t.peers {
		if now := blocked[p.status.Remote.WithZone("")]; now != p.firewalled {
			p.firewalled, changed = now, append(changed, p)
			t.cfg.Health.SetText(firewalled, "firewall to "+p.status.Address.String(), textIf(now, "dropped"),
				"peer", p.status.Address, "address", p.status.Remote, "port", t.cfg.Port)
		}
	}
	t.update(changed...)
}
