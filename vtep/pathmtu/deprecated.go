package pathmtu

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// Invite asks the peer at remote to send a flow to local in trains (UDP GSO batches). The request is not acknowledged.
//
// Deprecated: overlayd neither sends nor honours train requests. Only the frozen package vtep/pairs acts on them.
func (p *Prober) Invite(local, remote netip.Addr, flow uint64) {
	p.enqueue(local, remote, probe.Message{Type: probe.Trains, Nonce: flow})
}

// Withdraw cancels Invite. The request is not acknowledged.
//
// Deprecated: overlayd neither sends nor honours train requests. Only the frozen package vtep/pairs acts on them.
func (p *Prober) Withdraw(local, remote netip.Addr, flow uint64) {
	p.enqueue(local, remote, probe.Message{Type: probe.Withdrawal, Nonce: flow})
}
