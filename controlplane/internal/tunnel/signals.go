package tunnel

import (
	"encoding/binary"
	"time"
)

// A node sends signals to a hub, as packets on the stream of that name. The first byte of the payload is the kind. A hub ignores kinds that
// it does not know.
//
//	promise   1, behind NAT (1), silence in ms (4), round trip in ms (4)
//	probe     2, length of the question (2), question, answer
const (
	kindPromise = 1
	kindProbe   = 2

	promiseLen     = 1 + 1 + 4 + 4
	probeHeaderLen = 1 + 2
)

// promise tells a hub when it will hear from a node.
type promise struct {
	behindNAT bool
	silence   time.Duration // the longest time without data from the node
	roundTrip time.Duration
}

func (p promise) bytes() []byte {
	b := []byte{kindPromise, 0}
	if p.behindNAT {
		b[1] = 1
	}
	b = binary.BigEndian.AppendUint32(b, uint32(p.silence.Milliseconds()))
	return binary.BigEndian.AppendUint32(b, uint32(p.roundTrip.Milliseconds()))
}

// parsePromise limits the values, so that a node cannot stretch a hub's timeouts at will.
func parsePromise(b []byte) (p promise, ok bool) {
	if len(b) < promiseLen || b[0] != kindPromise {
		return p, false
	}
	return promise{
		behindNAT: b[1] != 0,
		silence:   min(time.Duration(binary.BigEndian.Uint32(b[2:]))*time.Millisecond, maxSilence),
		roundTrip: min(time.Duration(binary.BigEndian.Uint32(b[6:]))*time.Millisecond, maxRoundTrip),
	}, true
}

// probe is a gossip packet that asks whether a node is alive, with the packet that says yes.
type probe struct {
	question, answer []byte
}

func (p probe) bytes() []byte {
	b := binary.BigEndian.AppendUint16([]byte{kindProbe}, uint16(len(p.question)))
	return append(append(b, p.question...), p.answer...)
}

func parseProbe(b []byte) (p probe, ok bool) {
	if len(b) < probeHeaderLen || b[0] != kindProbe {
		return p, false
	}
	length, rest := int(binary.BigEndian.Uint16(b[1:])), b[probeHeaderLen:]
	if length > len(rest) {
		return p, false
	}
	return probe{question: rest[:length], answer: rest[length:]}, true
}
