package pathmtu

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// parcel is opaque content for a node, or from one.
type parcel struct {
	peer    netip.Addr
	content string
}

// SendParcel sends a few hundred bytes to a node on the path that frames take, without blocking. Like any datagram, a parcel may be lost
// or replayed. It is lost if that path does not answer probes, so it reaches no stranger.
func (p *Prober) SendParcel(peer netip.Addr, content []byte) {
	p.request(func(a *requests) { a.parcels = append(a.parcels, parcel{peer, string(content)}) })
}

// OnParcel sets the function that Run calls with the parcels of nodes. Any holder of the keys may have sent one. f must not block.
func (p *Prober) OnParcel(f func(peer netip.Addr, content []byte)) { p.onParcel.Store(&f) }

func (p *Prober) deliverParcels() {
	arrived := p.engine.news.parcels
	p.engine.news.parcels = nil
	if f := p.onParcel.Load(); f != nil {
		for _, parcel := range arrived {
			(*f)(parcel.peer, []byte(parcel.content))
		}
	}
}

func (e *engine) sendParcel(parcel parcel) {
	p := e.peers.byName[parcel.peer]
	if p == nil || !p.node || p.chosen == nil || !p.chosen.usable() {
		return
	}
	e.out.emit(outgoing{
		hop: p.chosen.hop(), length: probe.ParcelLen + len(parcel.content),
		message: probe.Message{Type: probe.Parcel, Subject: p.address, Content: parcel.content},
	})
}

func (e *engine) receiveParcel(m *probe.Message) {
	switch p := e.peers.byName[m.Sender]; {
	case p == nil || !p.node:
		e.ignore(IgnoreStranger)
	case m.Subject != e.host.self:
		e.ignore(IgnoreWrongNode)
	default:
		e.news.parcels = append(e.news.parcels, parcel{p.address, m.Content})
	}
}
