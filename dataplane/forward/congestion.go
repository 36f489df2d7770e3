package forward

import (
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// markCongestion sets CE in the packet b of so many wire frames (RFC 3168, section 5). It returns false if the packet has to be
// dropped instead. A frame that is not IP has no congestion control, and stays as it is.
func (n *Network) markCongestion(b []byte, p *frame.Parsed, frames int) bool {
	if p.L3 != frame.IPv4 && p.L3 != frame.IPv6 {
		return true
	}
	if innerECN(b, p) == header.ECNNotECT {
		return false
	}
	setECN(b, p, header.ECNCE)
	n.Counters.ECNMarked.Add(uint64(frames))
	return true
}

// signalCongestion marks the current frame b, or drops its last segment, and updates s. It reports whether anything is left
// to send. One lost segment slows the sender as much as a lost superframe does.
func (e *Egress) signalCongestion(b []byte, size int, s *Send) bool {
	if e.net.markCongestion(b, &e.p, s.Frames) {
		s.TOS = innerECN(b, &e.p)
		return true
	}
	e.drop(QueueDelay, 1, b, &e.view.vteps[s.VTEP])
	s.Frames--
	if s.Frames == 0 {
		return false
	}
	e.truncate(b, size, s.Frames)
	s.Bytes = s.Frames * (int(e.p.PayloadOff) + size)
	return true
}

// signalCongestion marks the current frame f, or returns the reason to drop it.
func (in *Ingress) signalCongestion(n *Network, f []byte, frames int) DropReason {
	in.congested = false
	if n.markCongestion(f, &in.p, frames) {
		return NotDropped
	}
	return QueueDelay
}
