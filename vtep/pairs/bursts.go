package pairs

import (
	"context"

	"github.com/overlayd/overlayd/vtep/fastpath"
)

// WatchFloods calls f for incoming UDP bursts, at most once per second and flow, until ctx ends.
func (p *Forwarder) WatchFloods(ctx context.Context, f func(*fastpath.Flood)) error {
	var reported nominations[uint32]
	return p.table.Watch(ctx, func(flood *fastpath.Flood) {
		if reported.due(&flood.Flow, flood.Flow, p.cfg.Now()/1e9) {
			f(flood)
		}
	})
}

// Invite passes a flow to the workers for some seconds, because its receiver has requested trains.
func (p *Forwarder) Invite(flow uint32) error { return p.table.Invite(flow) }

// Withdraw ends Invite early.
func (p *Forwarder) Withdraw(flow uint32) { p.table.Withdraw(flow) }
