package tunnel

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// Each stream begins with a header, and its receiver answers with one byte. Numbers are big-endian.
//
//	header   service (1), node (8), started (8)
//	packet   node (8), length (2), payload
//
// On the way to a hub, node is the ID of the receiver. On the way from a hub, it is that of the sender.
const (
	headerLen       = 1 + 8 + 8
	packetHeaderLen = 8 + 2
	maxPayload      = 4096 // bytes; more than any gossip packet

	accepted = 1 // the answer to a header
)

// Service is the receiver of a stream.
type Service byte

// The values of Service.
const (
	packets   Service = iota + 1 // both directions of a session's packets; a hub routes only to sessions that have this stream
	Control                      // the control port
	Gossip                       // the gossip port
	signals                      // from a node to its hub, since release 0.7.0: see signals.go
	datagrams                    // both directions of a session's datagrams, since release 0.7.0
)

type header struct {
	service Service
	node    netip.Addr // a placeholder
	started int64      // when the sender's Tunnel was created, in Unix nanoseconds
}

func appendNode(b []byte, placeholder netip.Addr) []byte {
	a := placeholder.As16()
	return append(b, a[8:]...)
}

func parseNode(b []byte) netip.Addr { return addr.Placeholder(binary.BigEndian.Uint64(b)) }

func (h header) bytes() []byte {
	return binary.BigEndian.AppendUint64(appendNode([]byte{byte(h.service)}, h.node), uint64(h.started))
}

func readHeader(r io.Reader) (header, error) {
	var b [headerLen]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return header{}, err
	}
	h := header{service: Service(b[0]), node: parseNode(b[1:]), started: int64(binary.BigEndian.Uint64(b[9:]))}
	if h.service < packets || h.service > datagrams {
		return header{}, fmt.Errorf("the service %d is unknown", h.service)
	}
	return h, nil
}

type packet struct {
	node    netip.Addr // a placeholder
	payload []byte     // shared between sessions, and never modified
}

func (p packet) append(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(appendNode(b, p.node), uint16(len(p.payload))), p.payload...)
}

func readPacket(r io.Reader) (packet, error) {
	var b [packetHeaderLen]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return packet{}, err
	}
	length := binary.BigEndian.Uint16(b[8:])
	if length > maxPayload {
		return packet{}, fmt.Errorf("a packet has %d bytes, and at most %d are allowed", length, maxPayload)
	}
	p := packet{node: parseNode(b[:]), payload: make([]byte, length)}
	_, err := io.ReadFull(r, p.payload)
	return p, err
}
