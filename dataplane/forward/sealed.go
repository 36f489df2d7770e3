package forward

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// Of a sealed network, no frame leaves the host in the clear and none is taken that was. Nothing depends on a setting of the
// kernel, or on a check that somebody might forget:
//
//   - What Process makes is kept in Egress.clear, out of reach of whoever sends. Egress.Seal turns it into sends.
//   - A frame for a VTEP without a key is dropped, after it has waited for one.
//   - Ingress takes a datagram only if it was sealed with a key of the VTEP that it is from, and takes that VTEP from the key.
//   - Leave and Arrive give no pair to the fast path, and superframes are not sent whole.

// sealedRoom is the memory for sealed datagrams: a portion is as many sends as fit. It holds the largest send, and two that are
// as long as they get, which is about what one batch of a TAP comes to.
const sealedRoom = 2 << 16

// Sealer is the memory of one worker for the datagrams that it seals, and says which lane of each key is its own. All Egresses of
// the worker share it, as they do the Arena.
type Sealer struct {
	lane int
	mem  []byte
}

// NewSealer makes the memory of worker number lane.
func NewSealer(lane int) *Sealer { return &Sealer{lane: lane, mem: make([]byte, 0, sealedRoom)} }

// clearText is what a sealed network has to send.
type clearText struct {
	sends  []Send
	pieces [][]byte
	left   int // sends that are not sealed yet: the last ones
}

// hide takes what has been decided on out of reach.
func (e *Egress) hide() {
	c, m := &e.clear, &e.opt.Scratch.sealed
	c.sends, e.Sends = e.Sends, m.sends[:0]
	c.pieces, e.Pieces = e.Pieces, m.pieces[:0]
	c.left = len(c.sends)
}

// Seal replaces Sends and Pieces by the next portion of what a sealed network has to send; what they held has to be sent by then.
// It is false when there is nothing more, which is always so for other networks: these have everything in Sends after Process.
func (e *Egress) Seal() bool {
	if e.clear.left == 0 {
		return false
	}
	e.Sends, e.Pieces = e.Sends[:0], e.Pieces[:0]
	out := e.opt.Sealer.mem[:0]
	for c := &e.clear; c.left > 0; c.left-- {
		s := c.sends[len(c.sends)-c.left]
		if len(out) > 0 && len(out)+s.Frames*(s.Size+e.seal) > cap(out) {
			break // in the next portion there is room
		}
		s.clear, s.Sealed = s.First, true
		key := e.key(s.VTEP)
		if key == nil {
			e.Report(&s, s.Frames, s.Bytes, SealNoKey)
			continue
		}
		var ok bool
		if out, ok = e.sealSend(out, &s, key.Lane(e.opt.Sealer.lane)); !ok {
			e.Report(&s, s.Frames, s.Bytes, SealNoKey)
			continue
		}
		e.Sends = append(e.Sends, s)
	}
	m := &e.opt.Scratch.sealed
	m.sends, m.pieces = e.Sends, e.Pieces
	return true
}

// key returns what frames for a VTEP are sealed with, or nil.
func (e *Egress) key(id fdb.VTEPID) *seal.Sealing {
	if keys := e.view.keys.sealing; int(id) < len(keys) {
		return keys[id]
	}
	return nil
}

// sealSend appends the datagrams of s to out, sealed, and makes s refer to them. It is false, and out as it was, if the key is
// used up.
func (e *Egress) sealSend(out []byte, s *Send, lane *seal.Lane) ([]byte, bool) {
	first, start := len(e.Pieces), len(out)
	for i := s.First; i < s.End; i += s.PerDatagram {
		at := len(out)
		datagram := e.clear.pieces[i]
		if s.PerDatagram > 1 {
			// The cipher takes one piece: it is put together where it is sealed.
			datagram = out[at+seal.HeaderLen : at+seal.HeaderLen]
			for _, p := range e.clear.pieces[i : i+s.PerDatagram] {
				datagram = append(datagram, p...)
			}
		}
		var ok bool
		if out, ok = lane.Seal(out, datagram); !ok {
			e.Pieces = e.Pieces[:first]
			return out[:start], false
		}
		e.Pieces = append(e.Pieces, out[at:len(out):len(out)])
	}
	lane.Account()
	s.First, s.End, s.PerDatagram = first, len(e.Pieces), 1
	s.Size += e.seal
	return out, true
}

// waiting is a frame that waits at an Egress.
type waiting struct {
	frame.Frame
	// owed are the VTEPs that still have to get it, if it is flooded on a sealed network and others have got it. nil: it has gone
	// nowhere yet, and has not been counted.
	owed []fdb.VTEPID
}

// copyOf returns a copy of f that may wait. size is that of its segments, or 0.
func copyOf(f *frame.Frame, size int) waiting {
	c := waiting{Frame: frame.Frame{Buf: slices.Clone(f.Buf)}}
	if size != 0 { // or else its checksum is complete by now
		c.Offload = f.Offload
	}
	return c
}

// keyless are those members of a sealed network that cannot get the frame in hand, which is flooded. Its memory is used again.
type keyless struct {
	list, others []fdb.VTEPID
	owed         []fdb.VTEPID // to whom alone the frame is to go; nil: to all
}

// again decides anew on a frame that has waited.
func (e *Egress) again(w *waiting) {
	if w.owed == nil {
		e.one(&w.Frame)
		return
	}
	in := e.in
	e.keyless.owed = w.owed
	e.one(&w.Frame)
	e.keyless.owed = nil
	e.created += e.in.frames - in.frames // it came in when it went to the others
	e.in = in
}

// withKeys returns those of the members to which a flooded frame can be sealed, and leaves the others in e.keyless.list.
func (e *Egress) withKeys(members []fdb.VTEPID) []fdb.VTEPID {
	k := &e.keyless
	k.list, k.others = k.list[:0], k.others[:0]
	if k.owed != nil {
		members = k.owed
	}
	for _, id := range members {
		switch {
		case k.owed != nil && !e.net.isMember(id): // any more
		case e.reaches(id) && e.key(id) == nil:
			k.list = append(k.list, id)
		default:
			k.others = append(k.others, id)
		}
	}
	return k.others
}

// owe has the flooded frame f wait for the keys of those who could not get it, if it may, and returns how many frames it has
// dropped instead. f stands for that many frames, and is whole if no limit has taken some of them away.
func (e *Egress) owe(f *frame.Frame, size, frames int, whole bool) int {
	to := e.keyless.list
	if len(to) == 0 {
		return 0
	}
	if q := &e.queue; q.backlog != nil && whole {
		if q.again != nil {
			q.again.frame.owed = slices.Clone(to)
		}
		if q.hold(e.now, q.backlog.stationOf(fdb.Local, header.Ethernet(f.Bytes()).Src()), len(f.Buf)+4*len(to), func() waiting {
			c := copyOf(f, size)
			c.owed = slices.Clone(to)
			return c
		}) {
			return 0
		}
	}
	for _, id := range to {
		e.drop(SealNoKey, frames, f.Bytes(), &e.view.vteps[id])
	}
	return frames * len(to)
}

// room is the length of the largest frame of n that fits one datagram to v.
func (n *Network) room(v *VTEP) int {
	if n.Sealed {
		return mtu.MaxFrame(mtu.Sealed(v.Path), mtu.FamilyOf(v.Addr))
	}
	return v.MaxFrame
}

// UnknownKey names a key that somebody seals with and this host does not know.
type UnknownKey struct {
	From  netip.Addr // outer source
	Index uint32
}

// ReplayedKey names a key under which a datagram came a second time. The datagram was not authenticated.
type ReplayedKey struct {
	From netip.Addr // outer source
	Key  *seal.Opening
}

// sealedIn is what an Ingress knows of sealed datagrams.
type sealedIn struct {
	opener seal.Opener
	last   *opening // that of the datagram before in this batch
	key    *opening // that of the datagram in hand; nil: it was not sealed
	// Ingress.lead and leadHeader, among the sealed datagrams of a train that come from one VTEP.
	lead       *sink
	leadHeader uint64
}

// open handles the sealed datagram b.
func (in *Ingress) open(b []byte) {
	index, whole := seal.Index(b)
	if !whole {
		in.dropOuter(VXLANTruncated, 1, b)
		return
	}
	s := &in.sealed
	k := s.last
	if k == nil || k.Index() != index {
		if k = in.view.keys.opening[index]; k == nil {
			if u := (UnknownKey{in.from, index}); len(in.UnknownKeys) == 0 || in.UnknownKeys[len(in.UnknownKeys)-1] != u {
				in.UnknownKeys = append(in.UnknownKeys, u)
			}
			in.dropOuter(SealUnknown, 1, b)
			return
		}
		if s.last == nil || s.last.vtep != k.vtep {
			s.lead = nil // another VTEP may have sent a datagram that looks like the next of the same flow
		}
	}
	text, fault := s.opener.Open(k.Opening, b)
	switch fault {
	case seal.Forged:
		in.dropOuter(SealForged, 1, b)
		return
	case seal.Replayed:
		if r := (ReplayedKey{in.from, k.Opening}); len(in.ReplayedKeys) == 0 || in.ReplayedKeys[len(in.ReplayedKeys)-1] != r {
			in.ReplayedKeys = append(in.ReplayedKeys, r)
		}
		in.dropOuter(SealReplayed, 1, b)
		return
	}
	if s.last != k {
		s.last = k
		in.view.vteps[k.vtep].heard.Store(in.now)
	}
	in.lead, in.leadHeader = s.lead, s.leadHeader
	in.opened(k, text, 0)
	s.lead, s.leadHeader = in.lead, in.leadHeader
	in.lead = nil // a plain datagram in the same train must not pass as the next of a sealed one
}

// opened handles the VXLAN datagram b, which was sealed with k: it comes from the VTEP that has the key.
func (in *Ingress) opened(k *opening, b []byte, size int) {
	vtep, known := in.vtep, in.known
	in.vtep, in.known, in.sealed.key = k.vtep, true, k
	if !in.following(b) {
		in.datagram(b, size)
	}
	in.vtep, in.known, in.sealed.key = vtep, known, nil
}

// receiveOpened decides anew on a datagram that has been opened and waits for news of its station. If its key was taken away
// since, its sender may have been removed.
func (in *Ingress) receiveOpened(r *Received) {
	in.from, in.known, in.tos, in.lead = r.From, false, r.TOS, nil
	in.Datagrams++
	if in.view.keys.opening[r.key.Index()] != r.key {
		in.sealed.key = r.key // marks the sample: the datagram is decrypted
		in.dropOuter(SealUnknown, 1, r.Data)
		in.sealed.key = nil
		return
	}
	in.opened(r.key, r.Data, r.Stride)
}

// wrongSeal says what is wrong with the datagram in hand, whose network is sealed if it is not, and the other way round.
func (in *Ingress) wrongSeal() DropReason {
	if in.sealed.key == nil {
		return SealMissing
	}
	return SealUnexpected
}
