package pairs

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/fastpath"
)

// nominations suppresses repeated nominations of the same pair. It belongs to one goroutine.
type nominations[K comparable] struct {
	recent [64]struct {
		key K
		at  int64 // second of the packet path's clock, from 1
	}
}

// due reports whether k has not been nominated yet in this second of the packet path's clock.
func (n *nominations[K]) due(k *K, place uint32, second int64) bool {
	r := &n.recent[place%uint32(len(n.recent))]
	if r.at == second+1 && r.key == *k {
		return false
	}
	r.key, r.at = *k, second+1
	return true
}

// nominee is a pair proposed for the fast path. in selects which key is valid.
type nominee struct {
	leave  fastpath.LeaveKey
	arrive fastpath.ArriveKey
	in     bool
}

// Sent remembers which pairs the reader of a TAP queue has nominated. It belongs to that goroutine.
type Sent struct{ nominations[fastpath.LeaveKey] }

// Received is the same for the reader of a socket.
type Received struct {
	nominations[fastpath.ArriveKey]
}

// Left reports a batch of frames from the TAP with this number as handled, and nominates their pairs. The number is 0
// for a TAP without a fast path.
func (p *Forwarder) Left(recent *Sent, tapID uint32, frames []frame.Frame) {
	if p == nil || tapID == 0 {
		return
	}
	second := p.cfg.Now() / 1e9
	for i := range frames {
		key, hash, ok := p.table.Leaving(tapID, frames[i].Bytes())
		if !ok {
			continue
		}
		p.table.LeftDone(hash)
		if recent.due(&key, hash, second) {
			p.nominate(nominee{leave: key})
		}
	}
}

// Arrived reports a batch of datagrams to the underlay address local as handled, and nominates their pairs.
func (p *Forwarder) Arrived(recent *Received, local netip.Addr, buffers []forward.Received) {
	if p == nil {
		return
	}
	second := p.cfg.Now() / 1e9
	for i := range buffers {
		r := &buffers[i]
		if seal.Is(r.Data) {
			continue // the programs ignore encrypted datagrams
		}
		place := p.table.ArrivedDone(r.From, r.Port, r.Data)
		if key, ok := p.table.Arriving(r.From, local, r.Data); ok && recent.due(&key, place, second) {
			p.nominate(nominee{arrive: key, in: true})
		}
	}
}

func (p *Forwarder) nominate(n nominee) {
	select {
	case p.nominated <- n:
	default:
	}
}
