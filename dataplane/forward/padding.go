package forward

import (
	"bytes"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// The datagrams of a UDP GSO batch have one length. With Options.BatchTCP, small TCP frames get Ethernet padding of zeros up to
// the longest frame of their send. That frame fits the path, so the others do too. A send has the frames of one network only.

const (
	// maxPaddedFrame is the longest frame that takes part. Older receivers pass the padding on, and every IP host accepts 576 bytes.
	maxPaddedFrame = header.EthernetLen + 576
	// maxMeanPadding limits the bandwidth that padding takes, in bytes for each frame of a send.
	maxMeanPadding = 128
	// maxPaddedSend limits the bytes of a send, so that the receiver does not treat it as bulk traffic.
	maxPaddedSend = 8 << 10
)

// zeros is the source of all padding. Nothing writes to it.
var zeros [maxPaddedFrame]byte

// batchesWith reports whether Options.BatchTCP applies to the frames of n between this host and v.
func (n *Network) batchesWith(v *VTEP) bool { return n.Sealed || v.Batches }

// paddable reports whether b is a small TCP frame without a trailer of its own.
func paddable(b []byte, p *frame.Parsed) bool {
	return len(b) <= maxPaddedFrame && isTCP(p) && p.End == len(b)
}

// isPadded reports whether b may be a paddable frame with padding.
func isPadded(b []byte, p *frame.Parsed) bool {
	if p.End == len(b) || len(b) > maxPaddedFrame || !isTCP(p) {
		return false
	}
	return bytes.Count(b[p.End:], []byte{0}) == len(b)-p.End
}

// mergeSmall merges the sends of small frames. The frames from one source port to one VTEP keep their order.
func (e *Egress) mergeSmall() {
	merged := e.Sends[:0]
	for i := range e.Sends {
		s := &e.Sends[i]
		if s.Frames == 0 {
			continue // an earlier send has taken the frame
		}
		if s.small {
			e.absorb(s, e.Sends[i+1:])
		}
		merged = append(merged, *s)
	}
	e.Sends = merged
}

// absorb moves frames from the later sends into s, and sets their Frames to 0.
func (e *Egress) absorb(s *Send, later []Send) {
	e.Pieces = append(e.Pieces, e.Pieces[s.First]) // the pieces of a send are consecutive
	s.First = len(e.Pieces) - 1
	for i := range later {
		next := &later[i]
		if next.VTEP != s.VTEP || next.Bucket != s.Bucket {
			continue
		}
		if !e.canAbsorb(s, next) {
			break // no frame may overtake next
		}
		e.Pieces = append(e.Pieces, e.Pieces[next.First])
		s.Size = max(s.Size, next.Size)
		s.Bytes += next.Bytes
		s.Frames++
		next.Frames = 0
	}
	s.End = len(e.Pieces)
	if s.Bytes < s.Frames*(s.Size-header.VXLANLen) {
		e.pad(s)
	}
}

// pad gives each datagram of s a second piece, which makes it s.Size bytes long.
func (e *Egress) pad(s *Send) {
	datagrams := e.Pieces[s.First:s.End]
	s.First, s.PerDatagram = len(e.Pieces), 2
	for _, d := range datagrams {
		e.Pieces = append(e.Pieces, d, zeros[:s.Size-len(d)])
	}
	s.End = len(e.Pieces)
}

// canAbsorb reports whether s can take the frame of next, which has the same VTEP and source port.
func (e *Egress) canAbsorb(s, next *Send) bool {
	if !next.small || next.TOS != s.TOS {
		return false
	}
	frames, size := s.Frames+1, max(s.Size, next.Size)
	padding := frames*(size-header.VXLANLen) - s.Bytes - next.Bytes
	return frames <= e.opt.MaxSegments && frames*(size+e.seal) <= maxPaddedSend && padding <= frames*maxMeanPadding
}
