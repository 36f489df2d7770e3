package stream

import "encoding/binary"

const (
	headerLen = 21
	// maxData lets a segment pass a relay on the narrowest path, which has 576 bytes.
	maxData = 400

	flagDialer = 1
	flagPoll   = 2
)

// ids names a stream.
type ids struct{ dialer, acceptor uint64 }

type segment struct {
	ids
	fromDialer, poll bool
	offset, received int
	data             []byte
}

func (s segment) encode() []byte {
	b := make([]byte, 1, headerLen+len(s.data))
	if s.fromDialer {
		b[0] |= flagDialer
	}
	if s.poll {
		b[0] |= flagPoll
	}
	b = binary.BigEndian.AppendUint64(b, s.dialer)
	b = binary.BigEndian.AppendUint64(b, s.acceptor)
	b = binary.BigEndian.AppendUint16(b, uint16(s.offset))
	b = binary.BigEndian.AppendUint16(b, uint16(s.received))
	return append(b, s.data...)
}

func decode(b []byte) (s segment, ok bool) {
	if len(b) < headerLen {
		return segment{}, false
	}
	s = segment{
		fromDialer: b[0]&flagDialer != 0,
		poll:       b[0]&flagPoll != 0,
		ids:        ids{dialer: binary.BigEndian.Uint64(b[1:]), acceptor: binary.BigEndian.Uint64(b[9:])},
		offset:     int(binary.BigEndian.Uint16(b[17:])),
		received:   int(binary.BigEndian.Uint16(b[19:])),
		data:       b[headerLen:],
	}
	return s, s.offset+len(s.data) <= maxBytes
}
