package peers

import (
	"slices"

	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

// addSlowPath completes the status of a peer.
func (t *Table) addSlowPath(s *Status) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.find(s.Address) {
		s.SlowFrames = t.cfg.Fast.SlowFrames(p.id)
		if t.cfg.Fast == nil || !t.cfg.FastPath() {
			s.SlowPath = slowpath.Reason{ID: slowpath.Disabled}
			return
		}
		s.SlowPath = p.slowPath(t.cfg.Fast.Serves(p.id))
	}
}

// slowPath returns the reason that affects most of the peer's traffic. sends and receives are the results of tables.Tables.Serves.
func (p *peer) slowPath(sends, receives bool) slowpath.Reason {
	reason := p.bypass.reason
	var unencrypted, affected bool
	for n := range p.networks {
		if !n.Sealed {
			unencrypted = true
			affected = affected || !slices.Contains(reason.Exempt, uint32(n.VNI))
		}
	}
	switch {
	case !unencrypted:
		return slowpath.Reason{ID: slowpath.Encrypted}
	case p.outside:
		return slowpath.Reason{ID: slowpath.OutsideUnderlay}
	case reason.ID != slowpath.None && affected:
		return reason
	case !sends || p.bypass.direct == nil:
		return slowpath.Reason{ID: slowpath.NoEntry}
	case !receives:
		return slowpath.Reason{ID: slowpath.FirewallAddress}
	case p.bypass.direct.MaxPacket == 0:
		return slowpath.Reason{ID: slowpath.NoTunnelOffload, Device: p.status.Device}
	}
	return slowpath.Reason{}
}

// reason says why the ruling keeps a route's traffic off the fast path. A rule that only needs a lease does not. blocked means that
// the kernel was seen to drop the peer's datagrams.
func (r ruling) reason(route *tables.Route, blocked bool) slowpath.Reason {
	var reason slowpath.Reason
	switch {
	case r.perPacket != nil:
		reason = slowpath.Reason{ID: slowpath.FirewallRule, Rule: r.perPacket.String()}
	case blocked || r.dropsAll():
		reason = slowpath.Reason{ID: slowpath.FirewallDrop}
	default:
		return reason
	}
	if r.byContent { // the peer gets no route, so no network is exempt
		return reason
	}
	for _, vni := range route.Exempt {
		reason.Exempt = append(reason.Exempt, uint32(vni))
	}
	return reason
}
