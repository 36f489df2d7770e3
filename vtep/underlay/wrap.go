package underlay

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// maxSend is the largest payload of one UDP send: 65,535 minus the IPv4 and UDP headers.
const maxSend = 65507

// wrapping is what the datagrams for a Destination need besides their own headers.
type wrapping struct {
	relay []byte // the header.Relay; nil = the path is direct
	room  int    // a longer datagram is split; 0 = none is
}

// Wrap makes a Destination that is a relay's forward its datagrams to a node, unless that is invalid. Datagrams of more than room
// bytes, without the relay's header, are split. The Destination never splits if room is 0.
func (d *Destination) Wrap(node netip.Addr, room int) {
	d.wrap = &wrapping{room: room}
	if node.IsValid() {
		d.wrap.relay = make([]byte, header.RelayLen)
		header.Relay(d.wrap.relay).EncodeTo(node)
	}
}

// applies reports whether the datagrams of a send need more headers. w may be nil.
func (w *wrapping) applies(snd *forward.Send) bool {
	return w != nil && !snd.Relayed && (w.relay != nil || w.splits(snd.Size))
}

func (w *wrapping) splits(size int) bool { return w.room > 0 && size > w.room }

// pieces returns into how many pieces a datagram is split.
func (w *wrapping) pieces(size int) int {
	room := max(1, w.room-header.PieceLen)
	return (size + room - 1) / room
}

// addWrapped fills in the messages of a send to which d.wrap applies. segment allows UDP GSO.
func (s *Sender) addWrapped(snd *forward.Send, d *Destination, parts [][]byte, segment bool, to Reporter) {
	relay, most := d.wrap.relay, 1
	size := len(relay) + snd.Size
	if segment && !d.wrap.splits(snd.Size) {
		most = max(1, maxSend/size)
	}
	unreported := snd.Bytes
	for group := range slices.Chunk(parts, most*snd.PerDatagram) {
		frames := len(group) / snd.PerDatagram
		m := message{send: snd, to: d, frames: frames, bytes: min(frameBytes(snd, group), unreported), size: size}
		unreported -= m.bytes
		if frames == 1 && d.wrap.splits(length(group)) {
			s.split(m, group, to)
			continue
		}
		s.parts = s.parts[:0]
		for datagram := range slices.Chunk(group, snd.PerDatagram) {
			s.parts = append(append(s.parts, relay), datagram...)
		}
		s.message(m, s.parts, to)
	}
}

// split fills in one message for each piece of the datagram in parts. m describes that datagram, and only the last piece reports it.
func (s *Sender) split(m message, parts [][]byte, to Reporter) {
	total := length(parts)
	count := m.to.wrap.pieces(total)
	if count > header.MaxPieces {
		to.Report(m.send, m.frames, m.bytes, forward.SendTooBig)
		return
	}
	id := m.to.Endpoint.splitIDs.Add(1)
	for i := range count {
		s.reserve(m, len(parts)+2, to) // first, because the header lives in the slot of its message
		piece := header.Piece(s.pieceHeaders[s.n][:])
		piece.Encode(id, i, count, total)
		start, end := piece.Span()
		s.parts = appendRange(append(s.parts[:0], m.to.wrap.relay, piece), parts, start, end)
		if i < count-1 {
			s.message(message{send: m.send, to: m.to}, s.parts, to)
		} else {
			s.message(m, s.parts, to)
		}
	}
}

// appendRange appends the bytes from start to end of the concatenation of parts, without copying them.
func appendRange(dst, parts [][]byte, start, end int) [][]byte {
	for _, p := range parts {
		if start < len(p) && end > 0 {
			dst = append(dst, p[max(0, start):min(end, len(p))])
		}
		start, end = start-len(p), end-len(p)
	}
	return dst
}

// frameBytes returns the length of the frames in some datagrams of a send, with their padding.
func frameBytes(snd *forward.Send, parts [][]byte) int {
	headers := header.VXLANLen
	if snd.Sealed {
		headers += mtu.SealLen
	}
	return length(parts) - len(parts)/snd.PerDatagram*headers
}

func length(parts [][]byte) (bytes int) {
	for _, p := range parts {
		bytes += len(p)
	}
	return bytes
}
