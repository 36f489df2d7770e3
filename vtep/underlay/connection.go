package underlay

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
)

// A Connection takes messages to one host, in place of UDP. It copies a message, does not block, and returns forward.NotDropped or why it
// has dropped it. A message is a train behind this header:
//
//	0..1  length of each datagram but the last, which may be shorter
//	2     traffic class that the outer IP header would have had
//	3     0
type Connection func(message []byte) forward.DropReason

const (
	trainHeaderLen = 4
	// maxTrain limits a message with several datagrams. Other traffic on the connection has to wait for a whole message.
	maxTrain = 16000
)

func appendTrainHeader(b []byte, stride int, tos uint8) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(stride)), tos, 0)
}

// ParseMessage returns the train in a message of a Connection, without a source. It returns false if the message is malformed.
func ParseMessage(message []byte) (train forward.Received, ok bool) {
	if len(message) <= trainHeaderLen || message[3] != 0 {
		return forward.Received{}, false
	}
	train = forward.Received{Data: message[trainHeaderLen:], Stride: int(binary.BigEndian.Uint16(message)), TOS: message[2]}
	return train, train.Stride >= header.VXLANLen
}

// Send sends one datagram.
func (c Connection) Send(payload []byte) forward.DropReason {
	if c == nil {
		return forward.TLSNoConnection
	}
	return c(append(appendTrainHeader(make([]byte, 0, trainHeaderLen+len(payload)), len(payload), 0), payload...))
}

// connected is the part of a Destination that replaces its Endpoint.
type connected struct {
	send     Connection
	splitIDs atomic.Uint32 // as in Endpoint
}

// NewConnectedDestination describes a peer whose datagrams take a Connection.
func NewConnectedDestination(c Connection) Destination {
	d := Destination{connected: &connected{send: c}}
	d.connected.splitIDs.Store(rand.Uint32())
	return d
}

// Connected reports whether d is a result of NewConnectedDestination.
func (d *Destination) Connected() bool { return d.connected != nil }

// sendConnected passes the datagrams of a send to the Connection of d, and reports the outcomes.
func (s *Sender) sendConnected(snd *forward.Send, d *Destination, parts [][]byte, to Reporter) {
	var wrap wrapping
	if d.wrap.applies(snd) {
		wrap = *d.wrap
	}
	stride := len(wrap.relay) + snd.Size
	most := max(1, maxTrain/stride)
	if wrap.splits(snd.Size) {
		most = 1
	}
	unreported := snd.Bytes
	for group := range slices.Chunk(parts, most*snd.PerDatagram) {
		bytes := min(frameBytes(snd, group), unreported)
		if snd.Relayed {
			bytes = length(group)
		}
		unreported -= bytes
		frames, outcome := len(group)/snd.PerDatagram, forward.SendTooBig
		if frames > 1 || !wrap.splits(length(group)) {
			s.buildTrain(snd, wrap.relay, group)
			outcome = d.connected.send(s.train)
		} else if s.buildPieces(snd, &wrap, d.connected.splitIDs.Add(1), group) {
			outcome = d.connected.send(s.train)
		}
		to.Report(snd, frames, bytes, outcome)
	}
}

// buildTrain fills s.train with some datagrams of a send, each behind the header for a relay, which may be empty.
func (s *Sender) buildTrain(snd *forward.Send, relay []byte, parts [][]byte) {
	s.train = appendTrainHeader(s.train[:0], len(relay)+snd.Size, snd.TOS)
	for datagram := range slices.Chunk(parts, snd.PerDatagram) {
		s.train = append(s.train, relay...)
		for _, p := range datagram {
			s.train = append(s.train, p...)
		}
	}
}

// buildPieces fills s.train with the pieces of one datagram, which the hop after the relay needs. It returns false if they are too many.
func (s *Sender) buildPieces(snd *forward.Send, wrap *wrapping, id uint32, parts [][]byte) bool {
	total := length(parts)
	count := wrap.pieces(total)
	if count > header.MaxPieces {
		return false
	}
	var piece [header.PieceLen]byte
	for i := range count {
		header.Piece(piece[:]).Encode(id, i, count, total)
		start, end := header.Piece(piece[:]).Span()
		if i == 0 {
			s.train = appendTrainHeader(s.train[:0], len(wrap.relay)+len(piece)+end, snd.TOS)
		}
		s.train = append(append(s.train, wrap.relay...), piece[:]...)
		s.parts = appendRange(s.parts[:0], parts, start, end)
		for _, p := range s.parts {
			s.train = append(s.train, p...)
		}
	}
	return true
}
